//! Writes `docs/reference/settings.md` and `docs/compose.schema.json` from the table, and checks that both are current.

use std::path::Path;

use serde_json::{Map, Value, json};

use super::{Object, Setting, TABLE, Type, Writer, find};
use crate::labels::{PRE_DEPLOY_KEY, ROUTE_KEY, ROUTE_LABEL};
use crate::model::route::filters::Syntax;

const RECORD: &str = "SKEP_RECORD=1 cargo test -p skep-proto --lib settings";

const INTRODUCTION: &str = "\
Every label, annotation and `x-` key of skep. This page is generated from `proto/src/settings/table.rs`
(`RECORD`).

## Values

| type | examples |
|---|---|
| true or false | `true`, `True`, `yes`, `on`, `1` |
| duration | `90s`, `1h30m`, `5min`, `1d`, `2w`, `1y` |
| size | `10m`, `10MB`, `10Mi`; all units are powers of 1024 |
| percentage | `10`, `10%` |
| CPU | `70%`, `250m`, `0.25` |
| route | `shop.example.com`, `HTTPS://bücher.example/api -> 3000` |

A value is stored in a form that all releases read, so `inspect` shows `24h` for `1d`.

## Mistakes

skep warns about a key that is unknown, misplaced or misspelt, and names the right key if it can. `skep doctor` and the
dashboard report these mistakes on services, their volumes, nodes, claims and Ingresses. Labels and `x-` keys of other
programs get no warning. Neither does an `x-` key at the top of a file, because YAML anchors are defined there.

These mistakes are refused:

- A misspelt or misplaced `allow`, `basic-auth` or `forward-auth`, which would leave a route open.
- A misspelt option that skep would read as the name of a further route, like `skep.route.ports=8080`. If you do mean a
  route, write its scheme: `skep.route.auth=https://sso`.
- A password or an allow list for another proxy, on a service that has routes but none of skep's guards.
- Labels for backups and standbys in `docker volume create` that cannot take effect, because they are misspelt, the
  volume has options or no name, or there is no cluster. `docker compose up` gets a warning instead.

If an existing service already has one of these mistakes, it keeps running, and you can still scale and update it.

## Editors

[compose.schema.json](../compose.schema.json) is a JSON Schema of the `x-` keys and labels of Compose files. It allows
all other keys. To use the schema with the YAML language server, name it in a comment in your Compose file:

```yaml
# yaml-language-server: $schema=PATH/compose.schema.json
```
";

/// The title and the first lines of each section, and the objects of its rows.
const SECTIONS: [(&str, &str, &[Object]); 5] = [
    ("Keys of Compose files", "", &[Object::ComposeService, Object::ComposeDeploy]),
    (
        "Labels of services",
        "In a Compose file, put these labels under `deploy.labels`. In Kubernetes, they are annotations of the\n\
         workload. See [routes](routes.md), [autoscaling](scaling.md), [volumes](volumes.md) and\n\
         [backups](volume-backups.md).",
        &[Object::Service],
    ),
    (
        "Labels of volumes",
        "You can also set these labels with `skep volume set`, or as parameters of a StorageClass. See\n\
         [backups](volume-backups.md) and [standbys](standbys.md).",
        &[Object::Volume],
    ),
    ("Labels of nodes", "", &[Object::Node]),
    ("Annotations in Kubernetes", "", &[Object::Workload, Object::ConfigMapOrSecret]),
];

fn page() -> String {
    let mut page = format!("# Settings\n\n{}", INTRODUCTION.replace("RECORD", RECORD));
    let mut listed = 0;
    for (title, text, objects) in SECTIONS {
        page += &format!("\n## {title}\n\n{text}{}", if text.is_empty() { "" } else { "\n\n" });
        page += "| key | on | value | default | set by | meaning |\n|---|---|---|---|---|---|\n";
        for setting in TABLE.iter().filter(|setting| setting.is_for_users() && objects.contains(&setting.objects[0])) {
            let fields = setting.fields().iter().map(|(name, _)| format!("`{name}`")).collect::<Vec<_>>().join(", ");
            let fields = if fields.is_empty() { fields } else { format!("; keys: {fields}") };
            let value = format!("{}{fields}", setting.kind.to_string().replace('*', "\\*"));
            let default = if setting.default.is_empty() { String::new() } else { format!("`{}`", setting.default) };
            let Setting { key, description, .. } = setting;
            let on = places(setting);
            let by = writer(setting);
            page += &format!("| `{key}` | {on} | {value} | {default} | {by} | {description} |\n");
            listed += 1;
        }
    }
    page +=
        "\n## Written by skep\n\nDo not set or change these.\n\n| key | on | set by | meaning |\n|---|---|---|---|\n";
    for setting in TABLE.iter().filter(|setting| !setting.is_for_users()) {
        page +=
            &format!("| `{}` | {} | {} | {} |\n", setting.key, places(setting), writer(setting), setting.description);
        listed += 1;
    }
    assert_eq!(listed, TABLE.len(), "a row belongs to no section");
    page
}

fn writer(setting: &Setting) -> &'static str {
    match setting.writer {
        Writer::Stack => "admins, a stack's token",
        Writer::Admin => "admins",
        Writer::Apply => "`skep apply`",
        Writer::Skep => "skep",
        Writer::EarlierRelease => "releases up to 0.3.0",
    }
}

fn places(setting: &Setting) -> String {
    let name = |object: &Object| match object {
        Object::Service => "service",
        Object::ComposeService => "service, beside `image`",
        Object::ComposeDeploy => "`deploy`",
        Object::KubernetesLabel => "pod",
        other => other.phrase().split_once(" of the ").expect("it names an object").1,
    };
    setting.objects.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn schema() -> Value {
    let keys = |object: Object| {
        let mut keys: Map<_, _> = on(object).map(|setting| (setting.key.to_owned(), extension(setting))).collect();
        let labels = if object == Object::ComposeDeploy { Object::Service } else { Object::Container };
        keys.insert("labels".into(), self::labels(labels));
        let elsewhere =
            TABLE.iter().filter(|setting| setting.key.starts_with("x-") && !setting.objects.contains(&object));
        keys.extend(elsewhere.map(|setting| (setting.key.to_owned(), json!(false))));
        Value::Object(keys)
    };
    let mut service = keys(Object::ComposeService);
    service["deploy"] = json!({"properties": keys(Object::ComposeDeploy)});
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "The settings of skep in a Compose file",
        "properties": {
            "services": {"additionalProperties": {"properties": service}},
            "volumes": {"additionalProperties": {"properties": {"labels": labels(Object::Volume)}}},
        },
    })
}

fn on(object: Object) -> impl Iterator<Item = &'static Setting> {
    TABLE.iter().filter(move |setting| setting.is_for_users() && setting.objects.contains(&object))
}

/// Labels are a mapping, or a list of `KEY=VALUE`. Keys of skep must be those of the object.
fn labels(object: Object) -> Value {
    let named = on(object).filter(|setting| setting.prefix().is_none());
    let all = TABLE.iter().filter(|setting| setting.objects.contains(&object));
    let pattern = |setting: &Setting| match setting.prefix() {
        Some(prefix) => prefix.replace('.', "\\."),
        None => format!("{}(=|$)", setting.key.replace('.', "\\.")),
    };
    let known = format!("^({})", all.map(pattern).collect::<Vec<_>>().join("|"));
    let key = json!({"anyOf": [{"pattern": known}, {"not": {"pattern": "^(io\\.)?skep\\."}}]});
    let properties: Map<_, _> = named.map(|setting| (setting.key.to_owned(), scalar(setting))).collect();
    json!({"properties": properties, "propertyNames": key, "items": key})
}

fn extension(setting: &Setting) -> Value {
    let field = |(name, label): (&str, &Setting)| {
        let mut schema = scalar(label);
        if matches!(label.kind, Type::Routes | Type::Steps | Type::Networks) {
            schema["type"] = json!(["string", "number", "array"]);
        }
        match label.kind {
            Type::Filter(Syntax::Headers) => schema["type"] = json!(["string", "array", "object"]),
            Type::Filter(Syntax::Names | Syntax::OwnNames | Syntax::Origins | Syntax::Rates) => {
                schema["type"] = json!(["string", "array"]);
            }
            _ => {}
        }
        if label.key == ROUTE_LABEL {
            schema["description"] = json!(format!("The route's {name}, or a list of them"));
        }
        (name.to_owned(), schema)
    };
    let fields: Map<_, _> = setting.fields().into_iter().map(field).collect();
    let one =
        json!({"type": ["object", "string", "number", "boolean"], "properties": fields, "additionalProperties": false});
    let mut schema = match setting.key {
        ROUTE_KEY => json!({"anyOf": [one, {"type": "array", "items": one}]}),
        PRE_DEPLOY_KEY => pre_deploy(),
        _ => one,
    };
    schema["description"] = json!(format!("{}. Value: {}.", setting.description, setting.kind));
    schema
}

fn pre_deploy() -> Value {
    let text = json!({"type": ["string", "number"]});
    let words = json!({"type": ["string", "array"]});
    let fields = json!({
        "command": words, "entrypoint": words, "image": text, "user": text, "working_dir": text,
        "environment": {"type": ["object", "array"]}, "privileged": {"type": ["boolean", "string"]},
    });
    json!({"type": "object", "properties": fields, "additionalProperties": false})
}

/// Any value may be a string, since it may have a variable.
fn scalar(setting: &Setting) -> Value {
    let mut schema = match setting.kind {
        Type::Flag => json!({"type": ["boolean", "string", "integer"]}),
        Type::Number(least, most) => json!({"type": ["integer", "string"], "minimum": least, "maximum": most}),
        Type::Integer => json!({"type": ["integer", "string"]}),
        Type::Percent => json!({"type": ["integer", "string"], "minimum": 0, "maximum": 100}),
        Type::Choice(words) if words.iter().all(|word| word.parse::<u16>().is_ok()) => {
            json!({"type": ["integer", "string"]})
        }
        Type::Choice(words) => json!({"anyOf": [{"enum": words}, {"type": "string", "pattern": "[$A-Z]"}]}),
        _ => json!({"type": ["string", "number"]}),
    };
    schema["description"] = json!(format!("{}. Value: {}.", setting.description, setting.kind));
    if !setting.default.is_empty() {
        schema["default"] = json!(setting.default);
    }
    schema
}

/// The file, after recording it if that is asked for.
fn kept(name: &str, text: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
    if std::env::var_os("SKEP_RECORD").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    std::fs::read_to_string(&path).unwrap_or_default()
}

#[test]
fn the_page_is_current() {
    let page = page();
    assert!(kept("reference/settings.md", &page) == page, "docs/reference/settings.md is not current: run {RECORD}");
}

#[test]
fn the_schema_is_current() {
    let schema = schema();
    let kept = serde_json::from_str::<Value>(&kept("compose.schema.json", &format!("{schema:#}\n")));
    assert!(kept.is_ok_and(|kept| kept == schema), "docs/compose.schema.json is not current: run {RECORD}");
}

#[test]
fn the_schema_knows_the_labels_of_each_object() {
    let pattern = labels(Object::Service)["propertyNames"]["anyOf"][0]["pattern"].as_str().map(regex::Regex::new);
    let pattern = pattern.unwrap().unwrap();
    for key in ["skep.route", "skep.route.old.tls", "skep.rebalance=auto", "skep.backup.dump"] {
        assert!(pattern.is_match(key) && find(key.split('=').next().unwrap()).is_some(), "{key}");
    }
    for key in ["skep.routes", "skep.backup", "skep.backup=@daily", "skep.rebalanced"] {
        assert!(!pattern.is_match(key), "{key}");
    }
}
