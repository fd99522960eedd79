//! Writes `docs/reference/findings.md` from the table of codes, and checks the page and what it promises about JSON.

use std::fmt::Write;
use std::path::Path;

use serde_json::{Value, json};
use skep_proto::model::finding::{Code, DESCRIPTIONS, Description, Finding, Object, Subject};

const RECORD: &str = "SKEP_RECORD=1 cargo test -p skep-observe --lib reference";

const INTRODUCTION: &str = r#"A finding is a problem of the cluster, with its cause and what to do. Its code says what is wrong, and its object where.
A code keeps its name and meaning in all releases, while the sentences may change. Later releases add codes and kinds of
objects.

| where | code and object |
|---|---|
| [`skep doctor`](doctor.md#skep-doctor), `skep top`, the dashboard | the code follows the problem |
| `skep doctor -o json`, `GET /skep/doctor`, `GET /skep/top` | `"Code": "StandbyMissing", "Object": {"Kind": "Volume", "Name": "data"}` |
| [metrics](dashboard.md#metrics) | `skep_finding{code="StandbyMissing",kind="Volume",name="data",outcome="failed"}` |
| [webhooks](dashboard.md#notifications), for failures | `findings`, each with `code`, `kind` and `name` |

- A `Route` is named by host and path, a `Certificate` by its host, and a `Document` as `RESOURCE/NAMESPACE/NAME`.
  `Cluster` and `ManagerState` have no name.
- More than two nodes with the same problem are one finding, whose object is the `Cluster`.
- In JSON, `Affected` lists further objects: those nodes, or the volumes of a lost node. `Subject` is the node or
  service that the finding is listed under.
- A service has at most one of the codes under [Services](#services) at a time. It is a failure whenever the service's
  update is paused.
- Where `skep doctor` has just run a check itself, it shows that check by its name in place of the finding.
"#;

fn page() -> String {
    let mut page = String::from("# Findings\n\n");
    writeln!(page, "This page is generated from `proto/src/model/finding/code.rs`\n(`{RECORD}`).\n").unwrap();
    page += INTRODUCTION;
    for rows in DESCRIPTIONS.chunk_by(|a, b| a.section == b.section) {
        writeln!(page, "\n## {}\n\n| code | object | meaning | outcome |\n|---|---|---|---|", rows[0].section).unwrap();
        for Description { code, kinds, meaning, outcome, .. } in rows {
            writeln!(page, "| `{}` | {} | {meaning} | {outcome} |", code.as_str(), kinds.join(", ")).unwrap();
        }
    }
    page
}

#[test]
fn the_page_is_current_and_loses_no_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/findings.md");
    let read = || std::fs::read_to_string(&path).unwrap_or_default();
    for row in read().lines().skip_while(|line| !line.starts_with("## ")) {
        let Some((name, _)) = row.strip_prefix("| `").and_then(|rest| rest.split_once('`')) else { continue };
        assert!(!matches!(Code::from(name.to_owned()), Code::Unknown(_)), "alerts may name {name}: keep that code");
    }
    if std::env::var_os("SKEP_RECORD").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(read() == page(), "docs/reference/findings.md is not current: run {RECORD}");
}

fn read(json: Value) -> Finding {
    serde_json::from_value(json).unwrap()
}

#[test]
fn each_code_and_kind_is_read_as_it_is_written() {
    for Description { code, kinds, .. } in DESCRIPTIONS {
        for kind in *kinds {
            let finding = read(json!({"Code": code.as_str(), "Object": {"Kind": kind, "Name": "a"}}));
            assert!(!matches!(finding.object, Object::Unknown { .. }), "{kind}");
            assert_eq!((&finding.code, finding.object.kind_and_name().0), (code, *kind));
            assert_eq!(read(json!(finding)), finding);
        }
    }
}

#[test]
fn subject_and_topic_stay_as_earlier_clients_read_them() {
    let written = json!(super::about_volume(Code::StandbyMissing, "data", "standby"));
    assert_eq!(
        [&written["Subject"], &written["Topic"], &written["Code"]],
        ["Cluster", "volume-data:standby", "StandbyMissing"]
    );
    assert_eq!(written["Object"], json!({"Kind": "Volume", "Name": "data"}));
}

#[test]
fn a_finding_of_an_earlier_release_has_no_code() {
    let finding = read(json!({"Outcome": "failed", "Subject": {"Node": "w1"}, "Problem": "Node w1 is down"}));
    assert_eq!((finding.headline(), finding.subject), ("Node w1 is down".into(), Subject::Node("w1".into())));
}

#[test]
fn a_finding_of_a_later_release_keeps_its_code_and_object() {
    let object = json!({"Kind": "Rack", "Name": "r1"});
    let finding = read(json!({"Code": "RackHot", "Object": object, "Problem": "r1 is hot", "Degrees": 60}));
    assert_eq!(finding.headline(), "r1 is hot [RackHot]");
    let written = json!(finding);
    assert_eq!((&written["Code"], &written["Object"]), (&json!("RackHot"), &object));
}
