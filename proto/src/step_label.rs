//! The labels that the CLI and the console show for the steps of an operation.

/// A step's name in plain words, at most 18 characters long. JSON and YAML output shows the original name instead.
pub fn step_label(name: &str) -> String {
    let label = match name {
        "open_doors" => "allow logins",
        "close_doors" => "block logins",
        "change_doors" => "apply allowlist",
        "keep_doors" => "save allowlist",
        "probe" => "test login",
        "audit" => "check isolation",
        "prove_absence" => "confirm removal",
        "release" => "release names",
        "drop_side_database" => "drop extra copy",
        "seal_database" => "refuse old logins",
        other => other,
    };
    label.replace('_', " ")
}
