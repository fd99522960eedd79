//! `x-kubernetes-validations`: rules in the Common Expression Language, evaluated by the `cel` crate under a budget.

mod functions;
mod values;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use cel::objects::OptionalValue;
use cel::{Context, Deadline, Env, ExecutionError, Interrupt, Program, extensions};
use serde::Deserialize;
use serde_json::Value;

use super::schema::Schema;
use crate::schema::Path;
use crate::schema::rules::Causes;

/// Bytes of an expression. The parser limits its depth to 96.
const MAX_LENGTH: usize = 8192;
/// The parser's frames are large. Untouched pages cost nothing.
const STACK_BYTES: usize = 64 << 20;
/// Iterations of all rules for one object.
const MAX_STEPS: u64 = 1_000_000;
/// For rules whose steps are few but long.
const MAX_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    rule: String,
    message: String,
    message_expression: String,
    field_path: String,
    optional_old_self: bool,
    #[serde(skip)]
    compiled: OnceLock<Result<Program, String>>,
}

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib().with_optional_support(true);
    let libraries = [
        extensions::strings,
        extensions::lists,
        extensions::sets,
        extensions::network,
        extensions::two_var_comprehensions,
    ];
    libraries.into_iter().for_each(|library| env.add_extension(library).expect("the libraries do not overlap"));
    Arc::new(env)
});

/// Evaluates the rules for the values that the object has. Returns a warning for each rule that skep cannot evaluate.
pub fn check(schema: &Schema, object: &Value, old: Option<&Value>, causes: &mut Causes) -> Vec<String> {
    if !schema.has_rules {
        return Vec::new();
    }
    let run = || {
        let is_spent = budget();
        let mut context = Context::with_env(Arc::clone(&ENV));
        functions::add(&mut context);
        context.set_interrupt(&is_spent);
        let mut run = Run { context: &context, causes: Causes::default(), warnings: Vec::new() };
        if run.visit(schema, object, old, &Path::Root, &is_spent).is_none() {
            run.causes.0.push((String::new(), "validation failed due to running out of cost budget".to_owned()));
        }
        (run.causes, run.warnings)
    };
    let (found, warnings) =
        on_large_stack(run).unwrap_or_else(|error| (Causes(vec![(String::new(), error)]), Vec::new()));
    causes.0.extend(found.0);
    warnings
}

pub struct RuleError {
    /// The position of the rule.
    pub at: usize,
    pub field: &'static str,
    pub error: String,
}

/// The errors of the rules of one schema.
pub fn compile(rules: &[Rule]) -> Vec<RuleError> {
    let errors = || {
        let of_rule = |(at, rule): (usize, &Rule)| {
            let message =
                if rule.message_expression.is_empty() { None } else { program(&rule.message_expression).err() };
            [("rule", rule.program().err().cloned()), ("messageExpression", message)]
                .map(|(field, error)| Some(RuleError { at, field, error: error? }))
        };
        rules.iter().enumerate().flat_map(of_rule).flatten().collect()
    };
    if rules.is_empty() {
        Vec::new()
    } else {
        on_large_stack(errors).unwrap_or_else(|error| vec![RuleError { at: 0, field: "rule", error }])
    }
}

/// Whether one of a webhook's `matchConditions` can be evaluated.
pub fn check_condition(text: &str) -> Result<(), String> {
    on_large_stack(|| match program(text)?.references().has_variable("authorizer") {
        true => Err("skep has no authorizer: use request.userInfo".to_owned()),
        false => Ok(()),
    })?
}

/// Evaluates them for the request of an `AdmissionReview`. One that is false outweighs the errors of others.
pub fn conditions_hold(texts: &[&str], request: &Value) -> Result<bool, String> {
    on_large_stack(|| {
        let is_spent = budget();
        let mut context = Context::with_env(Arc::clone(&ENV));
        functions::add(&mut context);
        context.set_interrupt(&is_spent);
        for (name, value) in
            [("request", request), ("object", &request["object"]), ("oldObject", &request["oldObject"])]
        {
            context.add_variable_from_value(name, values::of(None, value));
        }
        let mut result = Ok(true);
        for text in texts {
            match program(text)?.execute(&context) {
                Ok(cel::Value::Bool(true)) => {}
                Ok(cel::Value::Bool(false)) => return Ok(false),
                Ok(_) => result = Err(format!("{text} is neither true nor false")),
                Err(error) => result = Err(format!("{text}: {:.200}", error.to_string())),
            }
        }
        result
    })?
}

/// Counts a step with each call, and returns whether the budget is spent.
fn budget() -> impl Fn() -> bool + Send + Sync {
    let steps = AtomicU64::new(0);
    let deadline = Deadline::after(MAX_TIME);
    move || steps.fetch_add(1, Ordering::Relaxed) > MAX_STEPS || deadline.is_interrupted()
}

fn on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, String> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work);
        let thread = thread.map_err(|error| format!("the rules cannot be evaluated: {error}"))?;
        thread.join().map_err(|_| "the rules cannot be evaluated: see the daemon's log".to_owned())
    })
}

fn program(text: &str) -> Result<Program, String> {
    if text.len() > MAX_LENGTH {
        return Err(format!("an expression has at most {MAX_LENGTH} bytes"));
    }
    ENV.compile(text).map_err(|errors| format!("compilation failed: {:.500}", errors.to_string()))
}

impl Rule {
    fn program(&self) -> Result<&Program, &String> {
        self.compiled.get_or_init(|| program(&self.rule)).as_ref()
    }
}

struct Run<'a> {
    context: &'a Context<'a, 'a>,
    causes: Causes,
    warnings: Vec<String>,
}

impl Run<'_> {
    /// `None` once the budget is spent.
    fn visit(
        &mut self,
        schema: &Schema,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        budget: &dyn Interrupt,
    ) -> Option<()> {
        if !schema.has_rules || value.is_null() {
            return Some(());
        }
        for rule in &schema.rules {
            (!budget.is_interrupted())
                .then(|| self.evaluate(rule, schema, value, old.filter(|old| !old.is_null()), path))??;
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            let Some(inner) = schema.field(name) else { continue };
            self.visit(inner, field, old.and_then(|old| old.get(name)), &Path::Field(path, name), budget)?;
        }
        if let (Value::Array(items), Some(inner)) = (value, &schema.items) {
            // Items of an atomic list cannot be matched, unless the list is unchanged.
            let is_same = old == Some(value);
            for (at, (item, old)) in schema.correlated(items, old).into_iter().enumerate() {
                self.visit(inner, item, if is_same { Some(item) } else { old }, &Path::Item(path, at), budget)?;
            }
        }
        Some(())
    }

    fn evaluate(
        &mut self,
        rule: &Rule,
        schema: &Schema,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
    ) -> Option<()> {
        let program = match rule.program() {
            Ok(program) => program,
            Err(error) => {
                self.causes.invalid(path, value, error);
                return Some(());
            }
        };
        let is_transition = program.references().has_variable("oldSelf");
        if if is_transition { old.is_none() && !rule.optional_old_self } else { old == Some(value) } {
            return Some(());
        }
        let mut scope = self.context.new_inner_scope();
        scope.add_variable_from_value("self", values::of(Some(schema), value));
        let old_self = if is_transition { old.map(|old| values::of(Some(schema), old)) } else { None };
        if rule.optional_old_self {
            let optional = old_self.map_or_else(OptionalValue::none, OptionalValue::of);
            scope.add_variable_from_value("oldSelf", cel::Value::Opaque(Arc::new(optional)));
        } else if let Some(old_self) = old_self {
            scope.add_variable_from_value("oldSelf", old_self);
        }
        let why = match program.execute(&scope) {
            Ok(cel::Value::Bool(true)) => return Some(()),
            Ok(_) => message(rule, &scope),
            Err(ExecutionError::Interrupted) => return None,
            Err(ExecutionError::UndeclaredReference(name)) if functions::MISSING.contains(&name.as_str()) => {
                self.warnings
                    .push(format!("{path}: a rule is not checked, because skep's CEL has no {name}: {}", rule.rule));
                return Some(());
            }
            Err(error) => format!("{:.200} evaluating rule: {}", error.to_string(), message(rule, &scope)),
        };
        self.causes.invalid(format!("{path}{}", rule.field_path).trim_start_matches('.'), value, why);
        Some(())
    }
}

fn message(rule: &Rule, scope: &Context<'_, '_>) -> String {
    let computed =
        (!rule.message_expression.is_empty()).then(|| program(&rule.message_expression).ok()?.execute(scope).ok());
    match computed.flatten() {
        Some(cel::Value::String(text)) if !text.trim().is_empty() => format!("{text:.2000}"),
        _ if rule.message.is_empty() => format!("failed rule: {}", rule.rule.trim()),
        _ => rule.message.trim().to_owned(),
    }
}
