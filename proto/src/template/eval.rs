//! Expands parsed templates.

use std::borrow::Cow;

use serde_json::Value as Json;

use super::parse::{Call, Function, Node, Operand, Pipeline};
use super::{TemplateError, Value};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FunctionError {
    #[error("{name} can only be used in templates of secrets and configs")]
    OnlyInFiles { name: &'static str },
    #[error("{kind} target {target} not found")]
    NotFound { kind: &'static str, target: String },
    #[error("{kind} {target} is not text in UTF-8")]
    NotText { kind: &'static str, target: String },
}

/// Functions that access data outside the template.
pub trait Functions {
    /// A variable of the container; empty if it is not set.
    ///
    /// # Errors
    /// When variables are not available in this template.
    fn env(&self, name: &str) -> Result<String, FunctionError>;
    /// The content of the container's secret with this target.
    ///
    /// # Errors
    /// When there is none.
    fn secret(&self, target: &str) -> Result<String, FunctionError>;
    /// The content of the container's config with this target.
    ///
    /// # Errors
    /// When there is none.
    fn config(&self, target: &str) -> Result<String, FunctionError>;
}

/// For templates outside secrets and configs, which have none of these functions.
#[derive(Debug, Clone, Copy)]
pub struct NoFunctions;

fn only_in_files(name: &'static str) -> Result<String, FunctionError> {
    Err(FunctionError::OnlyInFiles { name })
}

impl Functions for NoFunctions {
    fn env(&self, _name: &str) -> Result<String, FunctionError> {
        only_in_files("env")
    }
    fn secret(&self, _target: &str) -> Result<String, FunctionError> {
        only_in_files("secret")
    }
    fn config(&self, _target: &str) -> Result<String, FunctionError> {
        only_in_files("config")
    }
}

/// The bytes that expansions may still build or compare, intermediate values included.
#[derive(Debug)]
pub struct Budget {
    whole: usize,
    left: usize,
}

impl Budget {
    pub fn new(bytes: usize) -> Self {
        Self { whole: bytes, left: bytes }
    }

    fn spend(&mut self, at: usize, bytes: usize) -> Result<(), TemplateError> {
        let exceeded = || TemplateError::new(at, format!("the templates together need more than {} bytes", self.whole));
        self.left = self.left.checked_sub(bytes).ok_or_else(exceeded)?;
        Ok(())
    }
}

/// Expands a parsed template to at most `most` bytes.
pub fn expand(
    nodes: &[Node],
    root: &Value,
    functions: &dyn Functions,
    most: usize,
    budget: &mut Budget,
) -> Result<String, TemplateError> {
    let mut expansion = Expansion { root, functions, most, budget, out: String::new() };
    expansion.nodes(nodes)?;
    Ok(expansion.out)
}

struct Expansion<'a> {
    root: &'a Value,
    functions: &'a dyn Functions,
    most: usize,
    budget: &'a mut Budget,
    out: String,
}

impl<'a> Expansion<'a> {
    fn nodes(&mut self, nodes: &[Node]) -> Result<(), TemplateError> {
        for node in nodes {
            match node {
                Node::Text(text) => {
                    self.budget.spend(0, text.len())?;
                    self.push(0, text)?;
                }
                Node::Print(pipeline) => {
                    let value = self.pipeline(pipeline)?;
                    self.budget.spend(pipeline.at, value.size())?;
                    self.push(pipeline.at, &shown(pipeline.at, &value)?)?;
                }
                Node::If(branches, otherwise) => {
                    let mut body = otherwise;
                    for (condition, branch) in branches {
                        if self.pipeline(condition)?.is_true() {
                            body = branch;
                            break;
                        }
                    }
                    self.nodes(body)?;
                }
            }
        }
        Ok(())
    }

    fn push(&mut self, at: usize, text: &str) -> Result<(), TemplateError> {
        self.fits(at, self.out.len() + text.len())?;
        self.out.push_str(text);
        Ok(())
    }

    fn fits(&self, at: usize, len: usize) -> Result<(), TemplateError> {
        let too_long = || TemplateError::new(at, format!("more than {} bytes of output", self.most));
        if len > self.most { Err(too_long()) } else { Ok(()) }
    }

    fn pipeline(&mut self, pipeline: &Pipeline) -> Result<Cow<'a, Value>, TemplateError> {
        let mut last = None;
        for call in &pipeline.calls {
            last = Some(self.call(call, last)?);
        }
        last.ok_or_else(|| TemplateError::new(pipeline.at, "a missing value"))
    }

    fn call(&mut self, call: &Call, last: Option<Cow<'a, Value>>) -> Result<Cow<'a, Value>, TemplateError> {
        let arguments = call.arguments.iter().map(|operand| self.operand(operand));
        let mut arguments = arguments.collect::<Result<Vec<_>, _>>()?;
        arguments.extend(last);
        let Some(function) = call.function else {
            return arguments.pop().ok_or_else(|| TemplateError::new(call.at, "a missing value"));
        };
        let arguments: Vec<&Value> = arguments.iter().map(AsRef::as_ref).collect();
        // The templates of Swarm's services lack this function.
        if function == Function::Json && matches!(self.root, Value::Record(_)) {
            return Err(TemplateError::new(call.at, "function \"json\" is not defined"));
        }
        self.pay(call.at, function, &arguments)?;
        let value = apply(function, &arguments, self.functions)
            .map_err(|what| TemplateError::new(call.at, format!("{}: {what}", function.name())))?;
        if let Value::Text(text) = &value {
            self.fits(call.at, text.len())?;
            self.budget.spend(call.at, text.len())?;
        }
        Ok(Cow::Owned(value))
    }

    /// Spends what a function reads and builds, before it runs.
    fn pay(&mut self, at: usize, function: Function, arguments: &[&Value]) -> Result<(), TemplateError> {
        match function {
            Function::Join => {
                let separator = arguments.first().map_or(0, |separator| separator.size());
                self.budget.spend(at, separator.saturating_mul(arguments.len().saturating_sub(2)))?;
            }
            Function::Print
            | Function::Printf
            | Function::Eq
            | Function::Ne
            | Function::And
            | Function::Or
            | Function::Json => {}
            // These look up at most one value.
            Function::Index | Function::Not | Function::Len | Function::Env | Function::Secret | Function::Config => {
                return Ok(());
            }
        }
        arguments.iter().try_for_each(|argument| self.budget.spend(at, argument.size()))
    }

    fn operand(&mut self, operand: &Operand) -> Result<Cow<'a, Value>, TemplateError> {
        Ok(match operand {
            Operand::Field(at, path) => self.field(*at, path)?,
            Operand::Text(text) => Cow::Owned(Value::Text(text.clone())),
            Operand::Number(number) => Cow::Owned(Value::Number(*number)),
            Operand::Bool(is_true) => Cow::Owned(Value::Bool(*is_true)),
            Operand::Nested(pipeline) => self.pipeline(pipeline)?,
        })
    }

    fn field(&mut self, at: usize, path: &[String]) -> Result<Cow<'a, Value>, TemplateError> {
        let mut value = Cow::Borrowed(self.root);
        for name in path {
            let missing = || TemplateError::new(at, format!("there is no field {name:?} in .{}", path.join(".")));
            value = match value {
                Cow::Borrowed(Value::Record(fields)) => Cow::Borrowed(fields.get(name.as_str()).ok_or_else(missing)?),
                Cow::Borrowed(Value::Labels(labels)) => {
                    let label = labels.get(name).ok_or_else(missing)?;
                    self.budget.spend(at, label.len())?;
                    Cow::Owned(Value::text(label))
                }
                other => match other.as_ref() {
                    Value::Json(json) => Cow::Owned(json.get(name).ok_or_else(missing)?.into()),
                    _ => return Err(missing()),
                },
            };
        }
        Ok(value)
    }
}

fn shown(at: usize, value: &Value) -> Result<String, TemplateError> {
    value.shown().ok_or_else(|| TemplateError::new(at, "an object instead of one of its fields"))
}

fn apply(function: Function, arguments: &[&Value], functions: &dyn Functions) -> Result<Value, String> {
    let text = |at: usize| match arguments.get(at) {
        Some(Value::Text(text)) => Ok(text.as_str()),
        _ => Err(format!("argument {} must be text", at + 1)),
    };
    let one = |count: usize| match arguments.len() {
        given if given == count => Ok(()),
        given => Err(format!("needs {count} argument{}, not {given}", if count == 1 { "" } else { "s" })),
    };
    let first = || arguments.first().copied().ok_or_else(|| "needs an argument".to_owned());
    let outside = |call: &dyn Fn(&str) -> Result<String, FunctionError>| {
        one(1)?;
        call(text(0)?).map(Value::Text).map_err(|error| error.to_string())
    };
    Ok(match function {
        Function::Index => match (first()?, arguments.len()) {
            // As in Go, a missing label is empty.
            (Value::Labels(labels), 2) => Value::Text(labels.get(text(1)?).cloned().unwrap_or_default()),
            (Value::Json(json), _) => {
                let member = arguments[1..].iter().try_fold(json, |json, key| match key {
                    Value::Number(at) => json.get(usize::try_from(*at).ok()?),
                    key => json.get(key.shown()?),
                });
                member.map_or_else(|| Value::text(""), Value::from)
            }
            _ => return Err("needs labels and one key".into()),
        },
        Function::Json => Value::Text(one(1).and_then(|()| first())?.json().ok_or("needs a field")?),
        // Docker's client takes a list and the separator; Swarm takes the separator and texts.
        Function::Join => Value::Text(match arguments {
            [Value::Json(Json::Array(items)), Value::Text(separator)] => {
                let parts: Option<Vec<_>> = items.iter().map(|item| Value::from(item).shown()).collect();
                parts.ok_or("an object cannot be printed")?.join(separator)
            }
            _ => (1..arguments.len()).map(text).collect::<Result<Vec<_>, _>>()?.join(text(0)?),
        }),
        Function::Print => Value::Text(print(arguments)?),
        Function::Printf => Value::Text(printf(text(0)?, &arguments[1..])?),
        Function::Eq | Function::Ne => {
            let (first, rest) = arguments.split_first().ok_or("needs two arguments")?;
            if rest.is_empty() || (function == Function::Ne && rest.len() > 1) {
                return Err("needs two arguments".into());
            }
            if rest.iter().any(|other| std::mem::discriminant(*other) != std::mem::discriminant(*first)) {
                return Err("the arguments have different types".into());
            }
            Value::Bool(rest.contains(first) == (function == Function::Eq))
        }
        Function::Not => {
            one(1)?;
            Value::Bool(!first()?.is_true())
        }
        Function::And | Function::Or => {
            let decisive = arguments.iter().find(|value| value.is_true() == (function == Function::Or));
            Value::clone(decisive.or(arguments.last()).ok_or("needs an argument")?)
        }
        Function::Len => {
            one(1)?;
            let len = match first()? {
                Value::Text(text) => text.len(),
                Value::Labels(labels) => labels.len(),
                Value::Json(Json::Array(items)) => items.len(),
                Value::Json(Json::Object(members)) => members.len(),
                Value::Number(_) | Value::Bool(_) | Value::Record(_) | Value::Json(_) => {
                    return Err("needs text or labels".into());
                }
            };
            Value::Number(i64::try_from(len).unwrap_or(i64::MAX))
        }
        Function::Env => outside(&|name| functions.env(name))?,
        Function::Secret => outside(&|name| functions.secret(name))?,
        Function::Config => outside(&|name| functions.config(name))?,
    })
}

/// Adds a space between two values if neither is text (Go: `fmt.Sprint`).
fn print(arguments: &[&Value]) -> Result<String, String> {
    let mut out = String::new();
    for (at, value) in arguments.iter().enumerate() {
        let is_text = |value: &Value| matches!(value, Value::Text(_));
        if at > 0 && !is_text(value) && !is_text(arguments[at - 1]) {
            out.push(' ');
        }
        out.push_str(&value.shown().ok_or("an object cannot be printed")?);
    }
    Ok(out)
}

fn printf(format: &str, arguments: &[&Value]) -> Result<String, String> {
    let mut out = String::new();
    let mut next = arguments.iter();
    let mut chars = format.chars();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        let verb = chars.next().ok_or("the format ends after %")?;
        if verb == '%' {
            out.push('%');
            continue;
        }
        let value = next.next().ok_or_else(|| format!("%{verb} has no argument"))?;
        match (verb, value) {
            ('v', value) => out.push_str(&value.shown().ok_or("an object cannot be printed")?),
            ('s', Value::Text(text)) => out.push_str(text),
            ('q', Value::Text(text)) => out.push_str(&format!("{text:?}")),
            ('d', Value::Number(number)) => out.push_str(&number.to_string()),
            ('t', Value::Bool(is_true)) => out.push_str(&is_true.to_string()),
            ('s' | 'q' | 'd' | 't', _) => return Err(format!("the argument of %{verb} has the wrong type")),
            _ => return Err(format!("%{verb} is not supported")),
        }
    }
    if next.next().is_some() {
        return Err("there are more arguments than verbs in the format".into());
    }
    Ok(out)
}
