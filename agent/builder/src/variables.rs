//! Variables in the order of their first definition.

use std::collections::HashMap;

#[derive(Debug, Clone, Default)]
pub struct Variables {
    entries: Vec<(String, String)>,
    positions: HashMap<String, usize>,
}

impl Variables {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|at| self.entries[*at].1.as_str())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        let at = *self.positions.entry(name.to_owned()).or_insert(self.entries.len());
        match self.entries.get_mut(at) {
            Some((_, known)) => value.clone_into(known),
            None => self.entries.push((name.to_owned(), value.to_owned())),
        }
    }

    /// `NAME=VALUE`.
    pub fn entries(&self) -> impl Iterator<Item = String> {
        self.entries.iter().map(|(name, value)| format!("{name}={value}"))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().map(|(name, _)| name.as_str())
    }
}
