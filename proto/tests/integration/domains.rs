//! Parsing of domain names as people type them.

use reeve_proto::values::claim::domain;

#[test]
fn urls_and_international_names_are_converted_to_ascii_domains() {
    for (typed, meant) in [
        ("https://a.example/", "a.example"),
        ("HTTP://A.example:8080/login?next=b.example#c", "a.example"),
        ("https://a.example?x=/", "a.example"),
        ("a.example/", "a.example"),
        ("bệnhviện.vn", "xn--bnhvin-ik8be.vn"),
        ("be\u{323}\u{302}nhviện.vn", "xn--bnhvin-ik8be.vn"),
        ("https://BỆNHVIỆN.vn:8443/", "xn--bnhvin-ik8be.vn"),
        ("straße.de.", "xn--strae-oqa.de"),
    ] {
        assert_eq!(domain(typed).map(String::from), Ok(meant.to_owned()), "{typed}");
    }
    for refused in [
        "https://",
        "ftp://a.example",
        "https://a.example@b.example/",
        "https://a.example\\@b.example/",
        "https://10.0.0.1/",
        "a.example/clinic",
        "bệnh viện.vn",
        "a\u{202e}b.vn",
        "*.a.example",
    ] {
        assert!(domain(refused).is_err(), "{refused}");
    }
}
