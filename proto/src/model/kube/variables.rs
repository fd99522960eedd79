//! The environment of a pod's container, with references like `$(NAME)` (core/v1, `EnvVar`).

use std::collections::HashMap;

/// Variables in the order of their definition. A later value replaces an earlier one.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    variables: Vec<(String, String)>,
    positions: HashMap<String, usize>,
}

/// Whether a variable can have this name.
pub fn is_variable(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}

impl Environment {
    pub fn set(&mut self, name: &str, value: String) {
        let position = *self.positions.entry(name.to_owned()).or_insert(self.variables.len());
        match self.variables.get_mut(position) {
            Some((_, known)) => *known = value,
            None => self.variables.push((name.to_owned(), value)),
        }
    }

    pub fn lines(&self) -> Vec<String> {
        self.variables.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Replaces `$(NAME)` by values. `$$` is a dollar sign; references to unset variables stay unchanged. `spend` is called
    /// with the length of each value before it is copied; the text ends where it returns false.
    pub fn expand(&self, text: &str, mut spend: impl FnMut(usize) -> bool) -> String {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(at) = rest.find('$') {
            out.push_str(&rest[..at]);
            rest = &rest[at + 1..];
            if let Some(after) = rest.strip_prefix('$') {
                out.push('$');
                rest = after;
                continue;
            }
            // No name has a dollar sign, so each byte is searched once.
            let inner = rest.strip_prefix('(').map(|inner| inner.split('$').next().unwrap_or_default());
            let name = inner.and_then(|inner| inner.split_once(')')).map(|(name, _)| name);
            match name.and_then(|name| self.positions.get(name)).map(|position| &self.variables[*position]) {
                Some((_, value)) if !spend(value.len()) => return out,
                Some((name, value)) => {
                    out.push_str(value);
                    rest = &rest[name.len() + 2..];
                }
                None => out.push('$'),
            }
        }
        out.push_str(rest);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_to_variables_are_expanded_like_in_kubernetes() {
        let mut environment = Environment::default();
        [("A", "0"), ("B", "$(A)"), ("A", "1")].iter().for_each(|(name, value)| environment.set(name, (*value).into()));
        assert_eq!(environment.lines(), ["A=1", "B=$(A)"]);
        for (text, expected) in
            [("x$(A)y", "x1y"), ("$(NO) $$(A) $A $", "$(NO) $(A) $A $"), ("$(B)", "$(A)"), ("$(A", "$(A")]
        {
            assert_eq!(environment.expand(text, |_| true), expected, "{text}");
        }
    }
}
