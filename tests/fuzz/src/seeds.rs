//! Valid inputs.

use std::path::Path;

type Seeds = Vec<Vec<u8>>;

fn texts(texts: &[&str]) -> Seeds {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The content of the files below a folder of the repository whose names end with `suffix`, sorted by path.
fn files(folder: impl AsRef<Path>, suffix: &str) -> Seeds {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder);
    let entries = std::fs::read_dir(folder).expect("the folder is part of the repository");
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort_unstable();
    let read = |path: &Path| match path.is_dir() {
        true => files(path, suffix),
        false if path.to_string_lossy().ends_with(suffix) => std::fs::read(path).into_iter().collect(),
        false => Vec::new(),
    };
    paths.iter().flat_map(|path| read(path)).collect()
}

pub fn dockerfile() -> Seeds {
    let rare = texts(&[
        "# escape=`\nARG A=é.tar.gz B=${A%.*}${A##*.}${A//./-}${C:-x}${A:+y}\nFROM $A\nENV X=\"${B#?}\" `\n Y='$A'\n",
        "FROM a AS b\nRUN --mount=type=cache,target=/c <<-'E' cat\n\tx\n\tE\nCOPY <<F /f\n${A?no}\nF\nONBUILD CMD a\n",
        "# .dockerignore\n**/*.txt\n!a/**/c.???\n[a-c]*/[^x]\\*\n/../.env\n",
    ]);
    [rare, files("tests/dockerfiles", "Dockerfile")].concat()
}

pub fn compose() -> Seeds {
    files("manifest/src/compose/testdata", ".yml")
}

pub fn manifest() -> Seeds {
    files("manifest/src/kube/testdata", ".yml")
}

pub fn objects() -> Seeds {
    texts(&[include_str!("objects.json")])
}

pub fn interpolation() -> Seeds {
    texts(&["export A=1 # one\nB=\"${A:-${C-x}}\\n$$\n$A\"\nC='$A'\nD=${A:?none}${B:+$B$B}\nE: é\nF\n"])
}

pub fn template() -> Seeds {
    texts(&[
        "{{.Service.Name}}-{{.Task.Slot}} {{- index .Service.Labels \"a\" | printf \"%5s %q\" `é` -}} {{/* x */}}",
        "{{range $k, $v := .Service.Labels}}{{$k}}{{else}}{{if and (eq 1 0x1) (not 0)}}{{len .Node.ID}}{{end}}{{end}}",
        "{{with $a := .Task}}{{slice $a.Slot 0 1}}{{join \",\" $a.Name 'x'}}{{end}}",
    ])
}

/// A `ConfigMap`.
pub fn protobuf() -> Seeds {
    texts(&["\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x11\x0a\x07\x0a\x01a8\x00B\x00\x12\x06\x0a\x01k\x12\x01v"])
}

pub fn body() -> Seeds {
    texts(&["spec: &a {template: {metadata: {}, spec: {containers: [{args: [a]}]}}}\nstatus: *a"])
}

pub fn patch() -> Seeds {
    texts(&[
        r#"[{"a":[1,{"b":2}]},[{"op":"copy","from":"/a","path":"/a/1/c"},{"op":"move","from":"/a/0","path":"/d"}]]"#,
        r#"[{"metadata":{},"spec":{"env":[{"name":"A"}]}},{"spec":{"env":[{"name":"A","$patch":"delete"},{"name":"B"}],
            "$setElementOrder/env":[{"name":"B"}]}}]"#,
    ])
}

pub fn webhook() -> Seeds {
    texts(&[
        r#"{"response":{"allowed":true,"patchType":"JSONPatch","warnings":["w"],"status":{"code":403,"reason":"Invalid"},
            "patch":[{"op":"add","path":"/spec/template","value":{"spec":{"containers":[{"name":"a"}]}}}]}}"#,
        r#"{"response":{"result":{"status":"Success"},"convertedObjects":[{"apiVersion":"apps/v1","kind":"Deployment",
            "metadata":{"name":"a","labels":{"b":"c"}}}]}}"#,
    ])
}

pub fn custom_resource() -> Seeds {
    texts(&[r#"[{"type":"object","required":["a"],"properties":{"a":{"type":"array","x-kubernetes-list-type":"set",
        "items":{"type":"string","pattern":"^[\\w-.]{1,3}$","format":"duration"}},"b":{"type":"number","default":1,"multipleOf":0.5}},
        "x-kubernetes-validations":[{"rule":"self.a.all(x, x > duration('1s')) && self.b < 2.0"}]},
        {"a":["2s"],"c":1},".a[?(@.b=='c')][-1:]"]"#])
}

pub fn selector() -> Seeds {
    texts(&["a in (b, c),!d,e.f/g!=h,i>1", "metadata.name!=a\\,b,status.phase==Running"])
}

/// A stream with an empty block of headers, its data, and a ping.
pub fn spdy() -> Seeds {
    let stream = b"\x80\x03\0\x01\0\0\0\x15\0\0\0\x01\0\0\0\0\0\0\x78\x01\0\x04\0\xfb\xff\0\0\0\0";
    vec![[&stream[..], b"\0\0\0\x01\x01\0\0\x01a", b"\x80\x03\0\x06\0\0\0\x04\0\0\0\x01"].concat()]
}

pub fn dns() -> Seeds {
    let query = |additional: u8, rest: &[u8]| [&[0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, additional], rest].concat();
    vec![
        query(0, b"\x03web\x00\x00\x01\x00\x01"),
        query(1, b"\x03web\x04back\x00\x00\x1c\x00\x01\x00\x00\x29\x04\xd0\x00\x00\x00\x00\x00\x00"),
        query(0, b"\x011\x010\x010\x0210\x07in-addr\x04arpa\x00\x00\x0c\x00\x01"),
    ]
}

/// The types and sizes of the four messages.
pub fn wireguard() -> Seeds {
    [(1, 148), (2, 92), (3, 64), (4, 32)].map(|(kind, size)| [vec![kind, 0, 0, 0], vec![9; size - 4]].concat()).into()
}
