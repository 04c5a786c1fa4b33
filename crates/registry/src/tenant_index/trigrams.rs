//! A trigram index: finds the texts that may contain a word, by the three-byte sequences in each text.

use std::collections::HashMap;
use std::hash::Hash;

type Trigram = [u8; 3];

/// An index of texts, each stored under a key. Adding a text appends a slot, and removing a text leaves its slot
/// empty. The index is rebuilt when over half of the slots are empty.
pub(super) struct Trigrams<K, T> {
    slots: Vec<Option<T>>,
    slot_of: HashMap<K, u32>,
    /// For each trigram, the slots whose text contains it. No slot is listed twice.
    slots_with: HashMap<Trigram, Vec<u32>>,
}

impl<K, T> Default for Trigrams<K, T> {
    fn default() -> Self {
        Trigrams { slots: Vec::new(), slot_of: HashMap::new(), slots_with: HashMap::new() }
    }
}

impl<K: Eq + Hash, T: AsRef<str>> Trigrams<K, T> {
    /// Every text that contains all the words, plus some false positives. `None` if every word is under three bytes.
    pub(super) fn candidates<'a>(
        &'a self,
        words: &[String],
    ) -> Option<impl Iterator<Item = &'a T> + use<'a, K, T>> {
        let all = words.iter().flat_map(|word| trigrams(word));
        let lists = all.map(|trigram| self.slots_with.get(&trigram).map_or(&[][..], Vec::as_slice));
        let rarest = lists.min_by_key(|slots| slots.len())?;
        Some(rarest.iter().filter_map(|slot| self.slots[*slot as usize].as_ref()))
    }

    /// Adds a text. If the key already has a text, replaces that text.
    pub(super) fn insert(&mut self, key: K, value: T) {
        if let Some(slot) = self.slot_of.get(&key)
            && let Some(old) = &mut self.slots[*slot as usize]
            && T::as_ref(old) == value.as_ref()
        {
            *old = value;
            return;
        }
        self.remove(&key);
        let slot = self.slots.len() as u32;
        for trigram in trigrams(value.as_ref()) {
            let slots = self.slots_with.entry(trigram).or_default();
            if slots.last() != Some(&slot) {
                slots.push(slot);
            }
        }
        self.slots.push(Some(value));
        self.slot_of.insert(key, slot);
    }

    pub(super) fn remove(&mut self, key: &K) {
        let Some(slot) = self.slot_of.remove(key) else {
            return;
        };
        self.slots[slot as usize] = None;
        if self.slots.len() > 2 * self.slot_of.len() {
            let mut old = std::mem::take(self);
            for (key, slot) in old.slot_of {
                if let Some(value) = old.slots[slot as usize].take() {
                    self.insert(key, value);
                }
            }
        }
    }
}

fn trigrams(text: &str) -> impl Iterator<Item = Trigram> {
    text.as_bytes().windows(3).map(|run| [run[0], run[1], run[2]])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn candidates(index: &Trigrams<usize, String>, search: &str) -> Option<Vec<String>> {
        let words: Vec<String> = search.split(' ').map(str::to_owned).collect();
        Some(index.candidates(&words)?.cloned().collect())
    }

    #[test]
    fn a_search_among_many_similar_texts_yields_few_candidates() {
        let mut index = Trigrams::default();
        for number in 0..10_000 {
            index.insert(number, format!("clinic-{number}\nclinic-{number}.example"));
        }
        let found = candidates(&index, "clinic-77.example").unwrap();
        assert!(found.len() <= 111, "{}", found.len());
        assert!(found.contains(&"clinic-77\nclinic-77.example".to_owned()));
        assert_eq!(candidates(&index, "clinic hospital"), Some(Vec::new()));
        assert_eq!(candidates(&index, "c 77"), None);
    }

    #[test]
    fn after_any_changes_the_index_finds_the_same_texts_as_a_scan() {
        let (mut index, mut texts) = (Trigrams::default(), BTreeMap::new());
        for step in 0..2_000_usize {
            let key = step * 7 % 31;
            if step.is_multiple_of(5) {
                index.remove(&key);
                texts.remove(&key);
            } else {
                let text = format!("東京 aaaa-{key} plan={}", step / 100 % 3);
                index.insert(key, text.clone());
                texts.insert(key, text);
            }
            for word in ["aaa", "東", "a-1", "plan=2"] {
                let mut found = candidates(&index, word).unwrap();
                found.retain(|text| text.contains(word));
                found.sort();
                let mut scanned: Vec<String> =
                    texts.values().filter(|text| text.contains(word)).cloned().collect();
                scanned.sort();
                assert_eq!(found, scanned, "{word} at step {step}");
            }
            assert!(index.slots.len() <= 2 * texts.len());
        }
    }
}
