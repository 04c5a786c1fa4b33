//! Tests how a locale is parsed, and where a tenant with a locale is placed.

use reeve_domain::TenantId;
use reeve_domain::machine::operation::Outcome;
use reeve_domain::tenant::locale::{LocaleError, parse};

use crate::fixture::{TestCluster, name};

#[test]
fn a_locale_is_normalised_or_refused() {
    for (text, tag) in [
        ("vi-VN", "vi-VN"),
        (" VI_vn.UTF-8", "vi-VN"),
        ("de", "de"),
        ("sr-latn-rs", "sr-Latn-RS"),
        ("es-419", "es-419"),
        ("fil-PH", "fil-PH"),
    ] {
        assert_eq!(parse(text).as_deref(), Ok(tag));
    }
    assert_eq!(parse("vn-VN"), Err(LocaleError::Language("vn".into())));
    for text in ["", "C", "vietnamese", "vi-", "vi-VN-x", "vi-VN'", "việ", "vi_VN.latin1"] {
        assert_eq!(parse(text), Err(LocaleError::Form), "{text}");
    }
}

#[test]
fn a_tenant_with_a_locale_is_placed_only_on_an_agent_that_supports_locales() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let refused = world.create_with_locale(1, "vi-VN").outcome.unwrap_err();
    assert!(refused.to_string().contains("upgrade agent vn-1"), "{refused}");
    assert!(world.state.locales.is_empty());

    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    world.report_config("vn-2", &[]);
    // Only vn-2 supports locales. The second tenant therefore goes to vn-2 as well, although vn-1 has fewer tenants.
    for serial in [1, 2] {
        world.create_with_locale(serial, "vi-VN").outcome.unwrap();
        let id = TenantId::from_random(serial);
        assert_eq!(world.state.tenants[&id].placement.group, name("vn-2"));
        assert_eq!(world.state.locales[&id], "vi-VN");
    }

    while world.report(&world.operation(1), Outcome::Done).is_some() {}
    world.delete(3, "clinic-1", "clinic-1").outcome.unwrap();
    while world.report(&world.operation(3), Outcome::Done).is_some() {}
    assert_eq!(world.state.locales.keys().collect::<Vec<_>>(), [&TenantId::from_random(2)]);
}
