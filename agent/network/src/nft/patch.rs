//! A change of some chains and elements of a table. In a table with a thousand services, mostly one of them changes.

use std::collections::{BTreeMap, BTreeSet};

use super::table::{Chain, Family, MapTo, Set, Table, Value};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TablePatch {
    pub family: Family,
    pub name: String,
    chains: BTreeMap<String, Option<Chain>>,
    elements: BTreeMap<String, BTreeMap<Vec<u8>, Option<Value>>>,
}

impl TablePatch {
    pub fn new(family: Family, name: impl Into<String>) -> Self {
        Self { family, name: name.into(), chains: BTreeMap::new(), elements: BTreeMap::new() }
    }

    pub fn key(&self) -> (Family, String) {
        (self.family, self.name.clone())
    }

    /// Adds the deletion of chains in `table` that are unused after this patch. Chains are only called from maps, never
    /// directly from rules.
    pub fn with_unused_chains(mut self, table: &Table) -> Self {
        let elements = self.elements.iter().filter_map(|(name, elements)| Some((table.sets.get(name)?, elements)));
        let before = elements.flat_map(|(set, elements)| elements.keys().filter_map(|key| set.elements.get(key)));
        let mut left: BTreeSet<String> = before.filter_map(Value::chain).cloned().collect();
        if left.is_empty() {
            return self;
        }
        let after = self.elements.values().flat_map(|elements| elements.values().flatten());
        for name in after.filter_map(Value::chain) {
            left.remove(name);
        }
        for (name, set) in table.sets.iter().filter(|(_, set)| set.to == Some(MapTo::Verdict)) {
            let named = self.elements.get(name);
            let kept = set.elements.iter().filter(|(key, _)| named.is_none_or(|named| !named.contains_key(*key)));
            for name in kept.filter_map(|(_, value)| value.chain()) {
                left.remove(name);
            }
        }
        self.chains.extend(left.into_iter().map(|name| (name, None)));
        self
    }

    pub fn is_empty(&self) -> bool {
        self.chains.is_empty() && self.elements.is_empty()
    }

    /// Sets the new state of a chain; `None` deletes it.
    pub fn chain(&mut self, name: impl Into<String>, chain: Option<Chain>) {
        self.chains.insert(name.into(), chain);
    }

    /// Sets the new state of an element in a set or map; `None` deletes it.
    pub fn element(&mut self, set: &str, key: Vec<u8>, value: Option<Value>) {
        self.elements.entry(set.into()).or_default().insert(key, value);
    }

    /// The part of `table` that this patch changes, in its current state. Sets that `table` does not have are omitted.
    pub fn select(&self, table: &Table) -> Table {
        let mut patch = Table::new(self.family, self.name.clone());
        let chains = self.chains.keys().filter_map(|name| table.chains.get_key_value(name));
        patch.chains = chains.map(|(name, chain)| (name.clone(), chain.clone())).collect();
        for (name, keys) in &self.elements {
            let Some(set) = table.sets.get(name) else { continue };
            let elements = keys.keys().filter_map(|key| set.elements.get_key_value(key));
            let elements = elements.map(|(key, value)| (key.clone(), value.clone())).collect();
            patch.sets.insert(name.clone(), Set { key: set.key.clone(), to: set.to.clone(), elements });
        }
        patch
    }

    /// Applies the patch to `table`. Returns false, without any change, when the patch contains elements for a set that
    /// the table does not have.
    pub fn apply_to(&self, table: &mut Table) -> bool {
        if !self.elements.keys().all(|set| table.sets.contains_key(set)) {
            return false;
        }
        for (name, chain) in &self.chains {
            match chain {
                Some(chain) => drop(table.chains.insert(name.clone(), chain.clone())),
                None => drop(table.chains.remove(name)),
            }
        }
        for (set, elements) in &self.elements {
            let Some(set) = table.sets.get_mut(set) else { continue };
            for (key, value) in elements {
                match value {
                    Some(value) => drop(set.elements.insert(key.clone(), value.clone())),
                    None => drop(set.elements.remove(key)),
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::expr::Verdict;
    use super::super::rule::Rule;
    use super::super::table::Field;
    use super::*;

    #[test]
    fn a_chain_is_deleted_with_the_last_element_that_uses_it() {
        let goto = |name: &str| Value::Verdict(Verdict::Goto(name.into()));
        let table = |elements: &[(u8, &str)], chains: &[&str]| {
            let mut table = Table::new(Family::Ipv4, "t");
            let mut map = Set::map([Field::Address], MapTo::Verdict);
            elements.iter().for_each(|(key, to)| map.put(vec![*key], goto(to)));
            table.sets.insert("map".into(), map);
            chains.iter().for_each(|name| table.chain(*name, vec![Rule::new().accept()]));
            table
        };
        let step = |before: &Table, key: u8, to: Option<&str>| {
            let mut patch = TablePatch::new(Family::Ipv4, "t");
            patch.element("map", vec![key], to.map(goto));
            let patch = patch.with_unused_chains(before);
            let mut after = before.clone();
            assert!(patch.apply_to(&mut after));
            after
        };
        let both = table(&[(1, "a"), (2, "a"), (3, "b")], &["a", "b"]);
        assert_eq!(step(&both, 1, Some("b")), table(&[(1, "b"), (2, "a"), (3, "b")], &["a", "b"]));
        assert_eq!(step(&both, 3, None), table(&[(1, "a"), (2, "a")], &["a"]));
        assert_eq!(step(&both, 3, Some("b")), both);
        assert_eq!(step(&step(&both, 1, Some("b")), 2, Some("b")), table(&[(1, "b"), (2, "b"), (3, "b")], &["b"]));
    }
}
