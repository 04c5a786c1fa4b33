//! The listed and the observed objects of one kind.

use std::collections::BTreeMap;
use std::fmt;

use futures::future::LocalBoxFuture;
use schemars::{Schema, SchemaGenerator};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::Spanned;

use super::Problems;
use super::files::{Position, Source};
use super::kind::Kind;
use super::plan::{Pair, Plan};
use crate::failure::Failure;
use crate::output::ToJson;
use crate::session::{Session, if_allowed};

pub(super) trait Section {
    fn key(&self) -> &'static str;

    /// Adds the objects of a file that has this section.
    fn read(&mut self, source: &Source, problems: &mut Problems);

    /// Reads the fleet's objects. Missing permission is an error only if the run would apply this section.
    fn observe<'a>(
        &'a mut self,
        session: &'a Session,
        only_reads: bool,
    ) -> LocalBoxFuture<'a, Result<(), Failure>>;

    fn plan(&self, plan: &mut Plan);

    /// `None` if the caller may not read the objects.
    fn export(&self) -> Option<Value>;

    fn schema(&self, generator: &mut SchemaGenerator) -> Schema;

    /// Turns the objects that were read so far into the fleet's.
    #[cfg(test)]
    fn assume_applied(&mut self);
}

pub(super) fn of<K: Kind>() -> Box<dyn Section> {
    Box::new(Objects::<K> { listed: None, fleet: None })
}

struct Objects<K> {
    /// By name. `None` if no file has the section.
    listed: Option<BTreeMap<String, (Position, K)>>,
    /// `None` if the caller may not read them.
    fleet: Option<Vec<K>>,
}

impl<K: Kind> Section for Objects<K> {
    fn key(&self) -> &'static str {
        K::KEY
    }

    fn read(&mut self, source: &Source, problems: &mut Problems) {
        let listed = self.listed.get_or_insert_default();
        let documents = source.parse::<Listed<K>>(problems).unwrap_or_default();
        for spanned in documents.into_iter().flat_map(|document| document.0) {
            let (position, mut object) = (source.at(spanned.referenced.line()), spanned.value);
            if let Err(why) = object.normalize(&source.folder) {
                problems.add(position, why);
                continue;
            }
            let name = object.name();
            if let Some((first, _)) = listed.get(&name) {
                problems.add(position, format!("{} {name} is also at {first}", K::NOUN));
                continue;
            }
            listed.insert(name, (position, object));
        }
    }

    fn observe<'a>(
        &'a mut self,
        session: &'a Session,
        only_reads: bool,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let read = K::observe(session).await;
            let read = if self.listed.is_some() && !only_reads { read.map(Some) } else { if_allowed(read) };
            self.fleet =
                read.map_err(|failure| failure.doing(format!("cannot read the fleet's {}", K::KEY)))?;
            Ok(())
        })
    }

    fn plan(&self, plan: &mut Plan) {
        let Some(fleet) = &self.fleet else {
            plan.not_checked.push(format!("{}, which you may not read", K::KEY));
            plan.unread.extend(self.listed.is_some().then_some(K::KEY));
            return;
        };
        let mut unlisted: BTreeMap<String, &K> = fleet.iter().map(|one| (one.name(), one)).collect();
        let mut pairs = Vec::new();
        for (name, (position, wanted)) in self.listed.iter().flatten() {
            pairs.push(Pair { position, wanted, current: unlisted.remove(name) });
        }
        plan.begin(&pairs, fleet);
        K::plan(&pairs, fleet, plan);
        plan.add_unlisted(unlisted, self.listed.is_some());
    }

    fn export(&self) -> Option<Value> {
        let mut objects: Vec<&K> = self.fleet.as_ref()?.iter().collect();
        objects.sort_by_cached_key(|one| one.name());
        Some(if K::IS_LIST { objects.to_json() } else { objects.first().to_json() })
    }

    fn schema(&self, generator: &mut SchemaGenerator) -> Schema {
        if K::IS_LIST { generator.subschema_for::<Vec<K>>() } else { generator.subschema_for::<K>() }
    }

    #[cfg(test)]
    fn assume_applied(&mut self) {
        let listed = self.listed.take().unwrap_or_default();
        self.fleet = Some(listed.into_values().map(|(_, object)| object).collect());
    }
}

/// The objects of one kind in one document. Each value is read as the type of its field, so that `no`, `1.10` and
/// `010` stay text.
struct Listed<K>(Vec<Spanned<K>>);

impl<'de, K: Kind> Deserialize<'de> for Listed<K> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Listed<K>, D::Error> {
        from.deserialize_map(Listed::<K>(Vec::new()))
    }
}

impl<'de, K: Kind> Visitor<'de> for Listed<K> {
    type Value = Listed<K>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the section `{}`", K::KEY)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Listed<K>, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            if key != K::KEY {
                map.next_value::<IgnoredAny>()?;
            } else if K::IS_LIST {
                self.0 = map.next_value::<Option<Vec<Spanned<K>>>>()?.unwrap_or_default();
            } else {
                self.0.extend(map.next_value::<Option<Spanned<K>>>()?);
            }
        }
        Ok(self)
    }
}
