//! Tests of reading `pg_hba.conf` and `pg_ident.conf`.

use std::path::{Path, PathBuf};

use reeve_domain::takeover::rules::{Files, inline, left_open, networks};

use super::DEBIAN_HBA;

/// Paths with their texts. Everything in `/locked` fails.
struct Disk(Vec<(&'static str, &'static str)>);

impl Files for Disk {
    fn read(&self, path: &Path) -> Result<Option<String>, String> {
        let found = self.0.iter().find(|(name, _)| Path::new(name) == path);
        if path.starts_with("/locked") {
            Err("permission denied".to_owned())
        } else {
            Ok(found.map(|(_, text)| (*text).to_owned()))
        }
    }

    fn list(&self, dir: &Path) -> Result<Vec<PathBuf>, String> {
        self.read(dir)?;
        Ok(self
            .0
            .iter()
            .map(|(name, _)| PathBuf::from(name))
            .filter(|path| path.parent() == Some(dir))
            .collect())
    }
}

fn inlined(text: &'static str) -> Result<String, String> {
    let disk = Disk(vec![
        ("/etc/hba", text),
        ("/etc/users", "alice, \"bob b\"  # the ward\n@lists/more\nall\n"),
        ("/etc/lists/more", "+staff @last"),
        ("/etc/lists/last", "\"open"),
        ("/etc/empty", "# nobody\n"),
        ("/etc/d/b.conf", "local b all peer"),
        ("/etc/d/B.conf", "local B all peer\n"),
        ("/etc/d/.hidden.conf", "local hidden all trust\n"),
        ("/etc/d/a.conf.old", "local old all trust\n"),
        ("/other/a file", "local other all peer\n"),
    ]);
    inline(Path::new("/etc/hba"), &disk)
}

#[test]
fn references_are_replaced_as_postgresql_reads_them() {
    for (text, expected) in [
        (DEBIAN_HBA, DEBIAN_HBA),
        ("local a @users,z peer # why", "local a alice,\"bob b\",+staff,\"open\",all,z peer\n"),
        ("local a, b u,@empty peer", "local a,b u peer\n"),
        ("local a @empty u peer", "local a u peer\n"),
        ("local \"@users\" @ peer", "local \"@users\" @ peer\n"),
        ("local \"a\"\"#,b\" u,@\"empty\" peer", "local \"a\"\"#,b\" u peer\n"),
        ("local a \\\r\n  u peer\r\n", "local a   u peer\n"),
        ("# note \\\nlocal all all trust\n", "# note local all all trust\n"),
        ("# C:\\\\\n\nlocal a u peer \\", "# C:\\ \nlocal a u peer \n"),
        ("include \"/other/a file\"\nlocal z z peer", "local other all peer\nlocal z z peer\n"),
        ("include_if_exists none\ninclude_if_exists d/b.conf", "local b all peer\n"),
        ("include_dir d", "local B all peer\nlocal b all peer\n"),
        (
            "# include none\ninclude os_user role\ntwo words",
            "# include none\ninclude os_user role\ntwo words\n",
        ),
    ] {
        assert_eq!(inlined(text).unwrap(), expected, "{text}");
    }
    assert_eq!(inline(Path::new("/etc/ident"), &Disk(Vec::new())).unwrap(), "");
}

#[test]
fn a_reference_that_cannot_be_read_is_an_error() {
    for (text, expected) in [
        ("include none", "/etc/hba names /etc/none, which does not exist"),
        ("local a @none peer", "/etc/hba names /etc/none, which does not exist"),
        ("include hba", "/etc/hba is included more than 10 files deep"),
        ("local a @hba peer", "/etc/hba is included more than 10 files deep"),
        ("include_if_exists /locked/a", "permission denied"),
        ("include_dir /locked", "permission denied"),
    ] {
        assert_eq!(inlined(text).unwrap_err(), expected, "{text}");
    }
}

#[test]
fn networks_are_those_that_the_rules_admit() {
    for (hba, expected) in [
        (DEBIAN_HBA, "127.0.0.1/32 ::1/128"),
        ("host a u 10.1.2.3/8 md5\nhostssl b u 10.0.0.0/8 md5", "10.0.0.0/8"),
        ("host a u 10.1.2.3 255.255.0.0 md5\nhost a u fd00::1 ffff:: md5", "10.1.0.0/16 fd00::/16"),
        ("host a u 10.0.0.0 255.0.255.0 md5\nhost a u 10.0.0.0/33 md5\nhost a u ::/129 md5", ""),
        ("host a u all md5\nhost a u 0.0.0.0/0 md5\nhost a u ::/0 md5", ""),
        ("host a u .example md5\nhost a u samenet md5\nhost a u samehost md5", ""),
        ("host a u 10.0.0.0/8 reject\nhost replication u 10.0.0.0/8 md5", ""),
        ("host \"replication\" u 10.0.0.0/8 md5", "10.0.0.0/8"),
        ("host a u\nhost a u 10.0.0.0/8\nhost a u 10.0.0.0\nhost a", ""),
        // An earlier rule that rejects everyone is taken out.
        ("host all all 10.0.0.64/26 reject\nhost a u 10.0.0.0/24 md5", "10.0.0.128/25 10.0.0.0/26"),
        ("hostssl all all fd00::/128 reject\nhost a u fd00::/127 md5", "fd00::1/128"),
        ("host all all 10.0.0.0/8 reject\nhost a u 10.1.0.0/16 md5\nhost a u a00::/16 md5", "a00::/16"),
        ("host all all 10.2.0.0/16 reject\nhost a u 10.1.0.0/16 md5", "10.1.0.0/16"),
        ("host a u 10.1.0.0/16 md5\nhost all all all reject\nhost a u 10.2.0.0/16 md5", "10.1.0.0/16"),
        (
            "hostnossl all all all reject\nhost all u all reject\nhost a all all reject\nhost b b ::1/128 md5",
            "::1/128",
        ),
    ] {
        let found: Vec<String> = networks(hba).iter().map(ToString::to_string).collect();
        assert_eq!(found.join(" "), expected, "{hba}");
    }
}

#[test]
fn each_weak_rule_gets_one_sentence() {
    assert_eq!(left_open(DEBIAN_HBA), Vec::<String>::new());
    for (rule, expected) in [
        ("local all all trust", "asks for no password"),
        ("hostssl a u 10.0.0.0/8 password", "has passwords sent in clear text"),
        ("host a u 127.0.0.0/8 ident", "trusts the client's host to name the user"),
        ("hostssl a u ::/0 md5", "admits any address"),
        ("host a u all md5", "admits any address, and admits other hosts without TLS"),
        ("hostnossl a u 10.0.0.0 255.0.0.0 md5", "admits other hosts without TLS"),
        ("host a u \"all\" md5", "admits other hosts without TLS"),
        ("hostssl a,replication u samenet md5", "lets other hosts copy every database by replication"),
        ("hostssl a u 10.0.0.0/8 cert", "also accepts client certificates from Reeve's CA"),
        ("local all all ident", ""),
        ("host a u samehost md5", ""),
        ("host a u localhost md5", ""),
        ("hostgssenc a u 10.0.0.0/8 gss", ""),
        ("host all all all reject", ""),
    ] {
        let expected = (!expected.is_empty()).then(|| format!("the rule `{rule}` {expected}"));
        assert_eq!(left_open(rule), expected.into_iter().collect::<Vec<_>>(), "{rule}");
    }
}

#[test]
fn a_sentence_has_no_options_and_a_limited_length() {
    assert_eq!(
        left_open("hostssl a u ::1/128 ldap ldapbindpasswd=\"s3 #cret\" clientcert=verify-ca # s3cret"),
        ["the rule `hostssl a u ::1/128 ldap` also accepts client certificates from Reeve's CA"]
    );
    assert_eq!(left_open("host a u all ldapbindpasswd=s3cret"), Vec::<String>::new());
    let long = left_open(&format!("local a {}z trust", "bệnh,".repeat(500))).concat();
    assert!(long.len() < 150 && long.ends_with("… trust` asks for no password"), "{long}");
}
