//! Interns group endpoints, so that all tenants of a group share one copy.

use std::{collections::HashSet, sync::Arc};

use crate::resolution::GroupEndpoints;

/// The distinct group endpoints of the cached resolutions.
#[derive(Default)]
pub(super) struct GroupInterner {
    held: HashSet<Arc<GroupEndpoints>>,
    /// The size of `held` after unused entries were last removed.
    used: usize,
}

impl GroupInterner {
    /// Returns the interned copy of `home`, adding it if necessary.
    pub(super) fn share(&mut self, home: Arc<GroupEndpoints>) -> Arc<GroupEndpoints> {
        if let Some(held) = self.held.get(&home) {
            return held.clone();
        }
        if self.held.len() > 2 * self.used + 16 {
            self.held.retain(|home| Arc::strong_count(home) > 1);
            self.used = self.held.len();
        }
        self.held.insert(home.clone());
        home
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home(group: usize) -> Arc<GroupEndpoints> {
        Arc::new(GroupEndpoints {
            region: "vn".into(),
            group: group.to_string(),
            write: None,
            read: Vec::new(),
            changing_primary: false,
            switching: false,
            server_ca_pem: String::new(),
            is_external: false,
        })
    }

    #[test]
    fn endpoints_are_stored_once_and_dropped_when_unused() {
        let mut groups = GroupInterner::default();
        let first = groups.share(home(1));
        assert!(Arc::ptr_eq(&first, &groups.share(home(1))));
        for former in 0..1_000 {
            groups.share(home(former));
        }
        assert!(groups.held.len() < 50, "{}", groups.held.len());
        assert!(Arc::ptr_eq(&first, &groups.share(home(1))));
    }
}
