//! Templates in services, secrets, configs, log tags and `--format`: the commonly used part of Go's `text/template`.
//!
//! ```text
//! {{.Service.Name}}   {{index .Service.Labels "tier"}}   {{env "PORT" | printf "port=%s"}}
//! {{- if eq .Node.Hostname "n1"}} first {{- else}} other {{- end}}
//! ```
//!
//! A template is parsed before it is expanded. Unsupported parts (variables, `range`, `with`, `define`, …) are errors
//! with their name and offset. Expansion always ends: there are no loops, nesting and output are limited, and
//! each function spends from a budget of bytes before it runs.

mod eval;
mod lex;
mod parse;
pub mod task;
mod value;

#[cfg(test)]
mod tests;

pub use eval::{FunctionError, Functions, NoFunctions};
pub use value::Value;

use eval::Budget;
use parse::Node;

/// The work of an expansion as a multiple of its largest output.
const WORK_FACTOR: usize = 16;

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    nodes: Vec<Node>,
}

/// Why a template cannot be parsed or expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} at offset {at} of the template")]
pub struct TemplateError {
    /// Offset in bytes.
    pub at: usize,
    /// The error, as a text for the user.
    pub what: String,
}

impl TemplateError {
    fn new(at: usize, what: impl Into<String>) -> Self {
        Self { at, what: what.into() }
    }
}

/// Parses a template. Unsupported and malformed parts are errors.
pub fn parse(text: &str) -> Result<Template, TemplateError> {
    parse::template(text).map(|nodes| Template { nodes })
}

/// Entry point for fuzzers: parses and expands a text for an example task.
pub fn fuzz(bytes: &[u8]) {
    let mut context = task::TaskContext::of_slot("web", 1);
    context.service_labels.insert("a".to_owned(), "b".repeat(1000));
    let _ = task::expand_text(&String::from_utf8_lossy(bytes), &context);
}

impl Template {
    /// Expands the template to at most `most` bytes. `root` is the value of `.`.
    ///
    /// # Errors
    /// Missing fields, wrong arguments, errors of functions, and too much output.
    pub fn expand(&self, root: &Value, functions: &dyn Functions, most: usize) -> Result<String, TemplateError> {
        eval::expand(&self.nodes, root, functions, most, &mut Budget::new(most.saturating_mul(WORK_FACTOR)))
    }
}
