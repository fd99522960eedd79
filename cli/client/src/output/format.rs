//! The value of `--format`: `json`, or one of Go's templates.

use anyhow::{Context, bail};
use serde_json::Value;
use skep_proto::template::{self, NoFunctions, Template};

/// A parsed format.
#[derive(Debug, PartialEq, Eq)]
pub struct Format(Template);

impl Format {
    /// # Errors
    /// When it uses something that is not supported.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        if text.starts_with("table") {
            bail!(
                "--format {text:?}: skep prints tables in their default form only; write the fields without \"table\""
            );
        }
        // Docker's client knows these two escapes.
        let source = if text == "json" { "{{json .}}".into() } else { text.replace("\\t", "\t").replace("\\n", "\n") };
        template::parse(&source).map(Self).with_context(|| format!("--format {text:?}"))
    }

    /// Formats one object.
    ///
    /// # Errors
    /// When the object does not have a field.
    pub fn render(&self, object: &Value) -> anyhow::Result<String> {
        self.0.expand(&object.into(), &NoFunctions, usize::MAX).context("template parsing error")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_printed_and_unsupported_templates_are_refused() {
        let object = json!({"Names": "web", "State": {"Pid": 7}, "Tags": ["a"]});
        let render = |format: &str| Format::parse(format).and_then(|f| f.render(&object));
        assert_eq!(render("{{.Names}}\\t{{ .State.Pid }}!").unwrap(), "web\t7!");
        assert_eq!(render("{{json .Tags}}").unwrap(), r#"["a"]"#);
        assert_eq!(render("json").unwrap(), object.to_string());
        assert_eq!(render("{{json .}}").unwrap(), object.to_string());
        let functions =
            r#"{{if .Tags}}{{join .Tags ","}} {{index .Tags 0}} {{index .State "Pid"}} {{len .Tags}}{{end}}"#;
        assert_eq!(render(functions).unwrap(), "a a 7 1");
        for wrong in ["{{range .Tags}}{{.}}{{end}}", "{{.Nothing}}", "{{.Tags}}", "table {{.Names}}", "{{.Names"] {
            assert!(render(wrong).is_err(), "{wrong}");
        }
    }
}
