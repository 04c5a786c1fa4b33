//! The format in which `Requests`, the table of saved request results, is stored and hashed. The format contains both
//! of the table's indexes (`answers` and `by_time`) in full.

use std::borrow::Cow;
use std::sync::Arc;

use imbl::OrdMap;
use serde::de::Error;
use serde::ser::{SerializeMap, SerializeSeq, SerializeStruct};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::index::{ByOwner, ByTime, by_owner};
use super::{RequestRecord, Requests, SavedResult};
use crate::ids::{RequestId, Stamp};
use crate::machine::state::packed;

impl Serialize for Requests {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut table = to.serialize_struct("Requests", 3)?;
        table.serialize_field("answers", &Answers(self))?;
        table.serialize_field("by_time", &Times(self))?;
        table.serialize_field("counts", &self.counts)?;
        table.end()
    }
}

struct Answers<'a>(&'a Requests);

impl Serialize for Answers<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let answers = &self.0.answers;
        let mut map = to.serialize_map(Some(answers.len()))?;
        for ByOwner(answered) in answers {
            map.serialize_entry(&(&answered.principal, &answered.id), &answered.remembered)?;
        }
        map.end()
    }
}

struct Times<'a>(&'a Requests);

impl Serialize for Times<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let times = &self.0.by_time;
        let mut list = to.serialize_seq(Some(times.len()))?;
        for ByTime(answered) in times {
            list.serialize_element(&(answered.at, &answered.principal, &answered.id))?;
        }
        list.end()
    }
}

/// The table as it is deserialized. The strings in `by_time` are needed only to look up entries of `answers`, so they
/// are borrowed from the input.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored<'a> {
    #[serde(borrow, deserialize_with = "packed::pairs")]
    answers: Vec<(Owner<'a>, SavedResult)>,
    #[serde(borrow)]
    by_time: Vec<Time<'a>>,
    counts: OrdMap<Arc<str>, u32>,
}

#[derive(Deserialize)]
struct Owner<'a>(#[serde(borrow)] Cow<'a, str>, RequestId);

#[derive(Deserialize)]
struct Time<'a>(Stamp, #[serde(borrow)] Cow<'a, str>, #[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for Requests {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Requests, D::Error> {
        let Stored { answers, by_time, counts } = Stored::deserialize(from)?;
        // Reuse the key of `counts`, so that all results of a principal share one allocation of the principal's name.
        let shared = |principal: &str| {
            let known = counts.get_key_value(principal).map(|(known, _)| known);
            known.ok_or_else(|| D::Error::custom("a saved result's principal is missing from `counts`"))
        };
        let mut owners = Vec::with_capacity(answers.len());
        for (Owner(principal, id), _) in &answers {
            owners.push((&**shared(principal)?, id.as_str()));
        }
        let mut times = vec![None; answers.len()];
        let mut positions = Vec::with_capacity(by_time.len());
        for Time(at, principal, id) in &by_time {
            let lookup_key = (&**shared(principal)?, &**id);
            match owners.binary_search_by(|owner| by_owner(*owner, lookup_key)) {
                Ok(position) if times[position].is_none() => {
                    times[position] = Some(*at);
                    positions.push(position);
                }
                _ => {
                    return Err(D::Error::custom("an entry of `by_time` is repeated or has no saved result"));
                }
            }
        }
        let mut answered = Vec::with_capacity(answers.len());
        for ((Owner(principal, id), remembered), at) in answers.into_iter().zip(times) {
            answered.push(Arc::new(RequestRecord {
                principal: shared(&principal)?.clone(),
                id,
                at: at.ok_or_else(|| D::Error::custom("a saved result is missing from `by_time`"))?,
                remembered,
            }));
        }
        Ok(Requests {
            by_time: packed::fill(positions.into_iter().map(|position| ByTime(answered[position].clone()))),
            answers: packed::fill(answered.into_iter().map(ByOwner)),
            counts,
        })
    }
}

#[cfg(test)]
mod tests {
    use imbl::OrdSet;

    use super::*;
    use crate::digest;
    use crate::ids::Revision;
    use crate::machine::command::Answer;
    use crate::machine::request::{Key, REMEMBER_MS};

    type Owner = (Arc<str>, RequestId);

    /// The format that released versions write.
    #[derive(Serialize)]
    #[serde(rename = "Requests")]
    struct Released {
        answers: OrdMap<Owner, SavedResult>,
        by_time: OrdSet<(Stamp, Arc<str>, RequestId)>,
        counts: OrdMap<Arc<str>, u32>,
    }

    fn key(number: u64) -> Key {
        Key { id: RequestId::parse(&format!("r{number}")).unwrap(), hash: digest::of(&number) }
    }

    fn remembered(number: u64) -> SavedResult {
        SavedResult { hash: digest::of(&number), outcome: Ok(Answer::Done), revision: Revision(number) }
    }

    /// The same results, as a table and in the released format.
    fn both(count: u64) -> (Requests, Released) {
        let mut requests = Requests::default();
        let mut released = Released { answers: OrdMap::new(), by_time: OrdSet::new(), counts: OrdMap::new() };
        for number in 0..count {
            let (at, principal) = (Stamp(number / 3), ["ann", "bo"][number as usize % 2]);
            let (key, remembered) = (key(number), remembered(number));
            requests.remember(at, principal, &key, remembered.clone());
            released.by_time.insert((at, principal.into(), key.id.clone()));
            released.answers.insert((principal.into(), key.id), remembered);
            *released.counts.entry(principal.into()).or_default() += 1;
        }
        (requests, released)
    }

    #[test]
    fn bytes_and_hash_match_the_released_format() {
        let (requests, released) = both(200);
        let bytes = rmp_serde::to_vec_named(&requests).unwrap();
        assert_eq!(bytes, rmp_serde::to_vec_named(&released).unwrap());
        assert_eq!(digest::of(&requests), digest::of(&released));
        let read: Requests = rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!(read, requests);
        let mut other = both(199).0;
        assert_ne!(other, requests);
        other.remember(Stamp(66), "bo", &key(199), remembered(7));
        assert_ne!(other, requests, "the keys are equal, but one result differs");
    }

    #[test]
    fn a_table_whose_indexes_disagree_is_rejected() {
        for odd in ["answers", "by_time"] {
            let mut released = both(5).1;
            match odd {
                "answers" => drop(released.answers.remove(&("ann".into(), key(2).id))),
                _ => drop(released.by_time.remove(&(Stamp(0), "ann".into(), key(2).id))),
            }
            let bytes = rmp_serde::to_vec_named(&released).unwrap();
            assert!(rmp_serde::from_slice::<Requests>(&bytes).is_err(), "{odd}");
        }
    }

    #[test]
    fn sweep_removes_results_from_both_indexes() {
        let (mut requests, _) = both(50);
        requests.sweep(Stamp(REMEMBER_MS + 3));
        assert_eq!(requests.len(), 50 - 12);
        assert!(requests.recall("ann", &key(0)).is_none());
        assert!(requests.recall("ann", &key(12)).is_some());
        requests.sweep(Stamp(2 * REMEMBER_MS));
        assert_eq!(requests, Requests::default());
    }
}
