//! Keeps passwords out of plans, which end up in logs of CI jobs and in tickets.
//!
//! Values of variables are always hidden, since any name may hold one. In other texts, only what looks like a
//! credential is hidden, so that a changed command can still be read.

use serde_json::Value;

use super::Field;

const HIDDEN: &str = "(hidden)";
/// Parts of the names of options, labels and parameters whose values are credentials.
const SECRET_NAMES: [&str; 9] = ["pass", "pwd", "secret", "token", "key", "auth", "credential", "users", "webhook"];
/// Options of `mysql`, `redis-cli`, `mongosh` and others for a password.
const SHORT_OPTIONS: [&str; 3] = ["-p", "-a", "-P"];

/// The field as it may be shown.
pub fn hidden(field: &Field) -> Field {
    let hide = |value: &Option<Value>| value.as_ref().map(|value| at(&field.path, value));
    Field { path: field.path.clone(), old: hide(&field.old), new: hide(&field.new) }
}

fn at(path: &[String], value: &Value) -> Value {
    let words: Vec<&str> = path.iter().map(String::as_str).collect();
    match (words.as_slice(), value) {
        ([.., "Env", _], _) => HIDDEN.into(),
        (_, Value::Object(members)) => {
            let member =
                |(key, value): (&String, &Value)| (key.clone(), at(&[path, std::slice::from_ref(key)].concat(), value));
            Value::Object(members.iter().map(member).collect())
        }
        ([.., "env" | "Env"], Value::String(line)) => {
            format!("{}={HIDDEN}", line.split('=').next().unwrap_or_default()).into()
        }
        ([.., "Command" | "Args" | "Test" | "command" | "args"], Value::Array(command)) => {
            let mut is_next = false;
            let mut word = |word: &str| match std::mem::take(&mut is_next) && is_value(word) {
                true => HIDDEN.to_owned(),
                false => in_words(word, &mut is_next),
            };
            command.iter().map(|part| part.as_str().map_or_else(|| part.clone(), |text| word(text).into())).collect()
        }
        (_, Value::Array(items)) => items.iter().map(|item| at(path, item)).collect(),
        ([.., "Labels" | "labels" | "Options" | "DriverOpts" | "Annotations", key], Value::String(text)) => {
            in_label(key, text).into()
        }
        // The name of a header does not say that it is harmless.
        ([.., "headers" | "variables", "value"], _) => HIDDEN.into(),
        _ => value.clone(),
    }
}

/// The value of a label or an option as it may be shown. skep's own labels name secrets, and do not hold them.
pub fn in_label(key: &str, value: &str) -> String {
    let last = key.rsplit('.').next().unwrap_or_default();
    let is_secret = !skep_proto::settings::is_reserved(key) && is_secret_name(last);
    if is_secret && is_value(value) { HIDDEN.to_owned() } else { in_words(value, &mut false) }
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

/// Whether it may be a credential, and is no option or switch.
fn is_value(word: &str) -> bool {
    !word.is_empty() && !word.starts_with("--") && !["true", "false"].contains(&word)
}

/// Hides the credentials in a line of a shell. `is_next` says that the next word is one.
fn in_words(text: &str, is_next: &mut bool) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let start = rest.trim_start();
        shown.push_str(&rest[..rest.len() - start.len()]);
        let (word, after) = start.split_at(word_length(start));
        rest = after;
        if word.is_empty() {
            break;
        }
        let bare = word.trim_matches(['"', '\'', '[', ']', ',']);
        if std::mem::take(is_next) && is_value(bare) {
            shown.push_str(HIDDEN);
            *is_next = ["bearer", "basic"].contains(&bare.to_ascii_lowercase().as_str());
            continue;
        }
        let is_name = (bare.starts_with('-') && !bare.contains('=')) || bare.ends_with(':') || bare.ends_with("pass");
        *is_next =
            SHORT_OPTIONS.contains(&bare) || (is_name && is_secret_name(bare)) || ["-u", "--user"].contains(&bare);
        shown.push_str(&in_word(word));
    }
    shown
}

/// A word ends at white space outside of quotation marks.
fn word_length(text: &str) -> usize {
    let mut quote = None;
    let mut ends = |c: char| {
        match quote {
            Some(open) if open == c => quote = None,
            None if c == '"' || c == '\'' => quote = Some(c),
            _ => {}
        }
        quote.is_none() && c.is_whitespace()
    };
    text.char_indices().find(|(_, c)| ends(*c)).map_or(text.len(), |(at, _)| at)
}

fn in_word(word: &str) -> String {
    // A quoted line, as after `sh -c`. Each level drops a quotation mark, and no quoted line holds its own.
    if let Some(quote) = word.chars().next().filter(|c| ['"', '\''].contains(c))
        && let Some((line, "")) = word[1..].split_once(quote)
    {
        return format!("{quote}{}{quote}", in_words(line, &mut false));
    }
    if word.len() > 2 && word.starts_with("-p") && !word.contains('=') {
        return format!("-p{HIDDEN}");
    }
    let word = without_user_info(word);
    let named = word.match_indices('=').map(|(at, _)| at).find(|at| {
        let name = word[..*at].rsplit(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c)).next();
        name.is_some_and(is_secret_name) && is_value(&word[at + 1..])
    });
    named.map_or_else(|| word.clone(), |at| format!("{}={HIDDEN}", &word[..at]))
}

/// Hides what precedes the host of a URL: a password, or a token in place of the user.
fn without_user_info(word: &str) -> String {
    let Some((before, host)) = word.rsplit_once('@').filter(|(_, host)| !host.starts_with("sha256:")) else {
        return word.to_owned();
    };
    match (before.split_once("://"), before.split_once(':')) {
        (Some((scheme, user)), _) => {
            let name = user.split_once(':').map(|(name, _)| format!("{name}:")).unwrap_or_default();
            format!("{scheme}://{name}{HIDDEN}@{host}")
        }
        (None, Some((name, _))) => format!("{name}:{HIDDEN}@{host}"),
        (None, None) => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn shown(path: &str, value: Value) -> String {
        let field = Field { path: path.split('/').map(str::to_owned).collect(), old: None, new: Some(value) };
        super::super::value_shown(hidden(&field).new.as_ref())
    }

    #[test]
    fn credentials_are_hidden_wherever_files_have_them() {
        for (path, value) in [
            ("ContainerSpec/Env/ANY", json!("hunter2")),
            ("ContainerSpec/Args", json!(["redis-server", "--requirepass", "hunter2"])),
            ("ContainerSpec/Args", json!(["--password", "two hunter2"])),
            ("ContainerSpec/Args", json!(["sh", "-c", "DB_PASSWORD='a hunter2' run"])),
            ("ContainerSpec/Args", json!(["--db=postgres://app:hunter2@db/app"])),
            (
                "ContainerSpec/Args",
                json!(["app:hunter2@tcp(db)/app", "https://hunter2@git/x", "http://x/?a=1&token=hunter2"]),
            ),
            ("Healthcheck/Test", json!(["CMD-SHELL", "mysqladmin ping -uroot -phunter2"])),
            ("Healthcheck/Test", json!(["CMD-SHELL", "sh -c 'redis-cli -a hunter2 ping'"])),
            ("Healthcheck/Test", json!(["CMD", "curl", "-u", "a:hunter2", "-H", "Authorization: Bearer hunter2"])),
            ("Labels/traefik.http.middlewares.a.basicauth.users", json!("a:hunter2")),
            ("Labels/skep.backup.before", json!("PGPASSWORD=hunter2 psql")),
            ("DriverConfig/Options/o", json!("username=a,password=hunter2")),
            ("LogDriver/Options/splunk-token", json!("hunter2")),
            ("Pod/Containers", json!([{"env": ["A=hunter2"], "args": ["--token=hunter2"]}])),
        ] {
            let text = shown(path, value);
            assert!(text.contains(HIDDEN) && !text.contains("hunter2"), "{path}: {text}");
        }
    }

    #[test]
    fn the_rest_stays_readable() {
        for (path, value) in [
            ("ContainerSpec/Args", json!(["serve", "--port=80", "--no-auth", "--verbose", "sh -c 'a  b'"])),
            ("Labels/skep.route.basic-auth", json!("users")),
            ("Labels/com.docker.stack.image", json!("app:1@sha256:12")),
        ] {
            assert_eq!(shown(path, value.clone()), super::super::value_shown(Some(&value)));
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "(-p|key|[ ='\"@:/é\u{2003}a-])*") {
            in_label("a", &text);
        }
    }
}
