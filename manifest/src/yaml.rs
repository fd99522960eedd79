//! Parses YAML into a tree that knows the location of each value.
//!
//! Aliases share their target, merge keys (`<<`) are resolved, and duplicate keys are refused. The only tags are
//! Compose's `!reset` and `!override`, and YAML's own, such as `!!str`. Limits on size, depth and number of values
//! bound the cost of a file.

use std::collections::HashMap;
use std::rc::Rc;

use granit_parser::{Event, Options, Parser, ScalarStyle, Span};

use super::problem::{FileId, Problems, SourceLocation};

/// Maximum size of a file, in bytes.
pub const MOST_BYTES: usize = 8 << 20;
/// Maximum number of values in a file. Values behind an alias count each time.
const MAX_VALUES: usize = 200_000;
/// Maximum bytes of all keys and texts in a file. Those behind an alias count each time.
const MAX_TEXT_BYTES: usize = 2 * MOST_BYTES;
/// Bytes of text that cost about as much as one value.
const BYTES_PER_VALUE: usize = 64;
/// Maximum nesting, also through aliases.
const MAX_DEPTH: usize = 100;

/// A value with its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub location: SourceLocation,
    pub value: Value,
    /// How merging files treats the value.
    pub tag: Option<Tag>,
    /// Of a path that was relative in the file, and has been made absolute.
    pub path_start: Option<PathStart>,
    size: Size,
}

/// The size of a tree once its aliases are followed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Size {
    values: usize,
    /// Of keys and texts.
    bytes: usize,
    depth: usize,
}

impl Size {
    fn and(self, other: Self) -> Self {
        Self {
            values: self.values.saturating_add(other.values),
            bytes: self.bytes.saturating_add(other.bytes),
            depth: self.depth.max(other.depth),
        }
    }

    /// That of one value, without those in it.
    fn of_one(bytes: usize) -> Self {
        Self { values: 1, bytes, depth: 0 }
    }
}

/// Where a relative path starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathStart {
    Project,
    Home,
}

/// How merging files treats a value (Compose Specification, "Merge").
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tag {
    /// Removes the value of earlier files.
    Reset,
    /// Replaces the value of earlier files.
    Override,
}

/// Scalars keep their text; readers interpret it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Scalar {
        text: String,
        /// Quoted, or a block. A quoted `null` or `true` is text.
        quoted: bool,
    },
    Sequence(Vec<Rc<Node>>),
    /// In the order of the file.
    Mapping(Vec<Entry>),
}

/// A key with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    /// Location of the key.
    pub location: SourceLocation,
    pub value: Rc<Node>,
}

impl Node {
    /// For code that rewrites a tree.
    pub fn new(location: SourceLocation, value: Value, tag: Option<Tag>) -> Self {
        let size = match &value {
            Value::Scalar { text, .. } => Size::of_one(text.len()),
            Value::Sequence(items) => items.iter().map(|item| item.size).fold(Size::of_one(0), Size::and),
            Value::Mapping(entries) => {
                let keys = entries.iter().map(|entry| entry.key.len()).sum();
                entries.iter().map(|entry| entry.value.size).fold(Size::of_one(keys), Size::and)
            }
        };
        Self { location, value, tag, path_start: None, size: Size { depth: size.depth + 1, ..size } }
    }

    /// The cost of a copy of the tree, in values; a long text counts as several. Values behind an alias count each time.
    pub fn weight(&self) -> usize {
        self.size.values.saturating_add(self.size.bytes / BYTES_PER_VALUE)
    }

    /// The cost of a copy of the tree, in bytes.
    pub fn bytes(&self) -> usize {
        self.weight().saturating_mul(BYTES_PER_VALUE)
    }

    /// The value of a key, if this is a mapping that has it.
    pub fn get(&self, key: &str) -> Option<&Rc<Node>> {
        match &self.value {
            Value::Mapping(entries) => entries.iter().find(|e| e.key == key).map(|e| &e.value),
            _ => None,
        }
    }

    /// The text of a scalar that is not null.
    pub fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar { text, .. } if !self.is_null() => Some(text),
            _ => None,
        }
    }

    /// An absent value, `~` or `null`.
    pub fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar { text, quoted: false } if matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL"))
    }

    /// The type of the value, for messages.
    pub fn kind(&self) -> &'static str {
        match self.value {
            Value::Scalar { .. } if self.is_null() => "nothing",
            Value::Scalar { .. } => "a single value",
            Value::Sequence(_) => "a list",
            Value::Mapping(_) => "a mapping",
        }
    }
}

/// Parses all documents of a text. On a syntax error, adds a problem and returns no document.
pub fn parse(file: FileId, text: &str, problems: &mut Problems) -> Vec<Rc<Node>> {
    if text.len() > MOST_BYTES {
        let message = format!("the file has {} bytes; at most {MOST_BYTES} are read: split it", text.len());
        problems.add(SourceLocation { file, line: 0, column: 0 }, message);
        return Vec::new();
    }
    documents(file, text).unwrap_or_else(|Failure { location, message }| {
        problems.add(location, message);
        Vec::new()
    })
}

fn documents(file: FileId, text: &str) -> Result<Vec<Rc<Node>>, Failure> {
    let mut options = Options::default();
    options.set_emit_comments(false);
    let parser = Parser::new_from_str_with_options(text, options);
    Builder { file, parser, anchors: HashMap::new(), size: Size::default() }.documents()
}

struct Failure {
    location: SourceLocation,
    message: String,
}

fn failure(location: SourceLocation, message: impl Into<String>) -> Failure {
    Failure { location, message: message.into() }
}

struct Builder<'a> {
    file: FileId,
    parser: Parser<'a, granit_parser::StrInput<'a>>,
    anchors: HashMap<usize, Rc<Node>>,
    /// Of all documents so far.
    size: Size,
}

impl<'a> Builder<'a> {
    fn location(&self, span: Span) -> SourceLocation {
        SourceLocation { file: self.file, line: span.start.line(), column: span.start.col() + 1 }
    }

    fn next(&mut self) -> Result<(Event<'a>, SourceLocation), Failure> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, self.location(span))),
            Some(Err(error)) => {
                let mark = error.marker();
                Err(Failure {
                    location: SourceLocation { file: self.file, line: mark.line(), column: mark.col() + 1 },
                    message: advice(&error.info().to_string()),
                })
            }
            None => Ok((Event::stream_end(), SourceLocation::default())),
        }
    }

    fn documents(&mut self) -> Result<Vec<Rc<Node>>, Failure> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                (Event::StreamEnd { .. }, _) => return Ok(documents),
                (Event::DocumentStart { .. }, _) => {
                    self.anchors.clear();
                    let (event, at) = self.next()?;
                    documents.push(self.node(event, at, 0)?);
                }
                _ => {}
            }
        }
    }

    fn node(&mut self, event: Event<'a>, at: SourceLocation, depth: usize) -> Result<Rc<Node>, Failure> {
        if depth > MAX_DEPTH {
            return Err(failure(at, format!("nested more than {MAX_DEPTH} levels deep")));
        }
        let (anchor, tag, value) = match event {
            Event::Alias { anchor_id, .. } => {
                // The parser refuses unknown aliases. A missing anchor therefore contains the alias itself.
                let target = self
                    .anchors
                    .get(&anchor_id)
                    .cloned()
                    .ok_or_else(|| failure(at, "the alias refers to a value that contains it"))?;
                if depth + target.size.depth > MAX_DEPTH + 1 {
                    return Err(failure(at, format!("nested more than {MAX_DEPTH} levels deep")));
                }
                self.count(target.size, at)?;
                return Ok(target);
            }
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let quoted = !matches!(style, ScalarStyle::Plain { .. });
                (anchor_id, tag, Value::Scalar { text: value.into_owned(), quoted })
            }
            Event::SequenceStart { anchor_id, tag, .. } => (anchor_id, tag, self.sequence(depth)?),
            Event::MappingStart { anchor_id, tag, .. } => (anchor_id, tag, self.mapping(depth)?),
            other => return Err(failure(at, format!("unexpected {other:?}"))),
        };
        let (tag, value) = match tag.as_deref().map(|tag| (tag.handle(), tag.suffix())) {
            None => (None, value),
            Some(("!", "reset")) => (Some(Tag::Reset), value),
            Some(("!", "override")) => (Some(Tag::Override), value),
            Some(("tag:yaml.org,2002:", word)) => {
                (None, value.with_yaml_tag(word).ok_or_else(|| failure(at, unknown_tag(word)))?)
            }
            Some((_, word)) => return Err(failure(at, unknown_tag(word))),
        };
        self.count(Size::of_one(if let Value::Scalar { text, .. } = &value { text.len() } else { 0 }), at)?;
        let node = Rc::new(Node::new(at, value, tag));
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn count(&mut self, more: Size, at: SourceLocation) -> Result<(), Failure> {
        self.size = self.size.and(more);
        let exceeded = match self.size {
            Size { values, .. } if values > MAX_VALUES => format!("{MAX_VALUES} values"),
            Size { bytes, .. } if bytes > MAX_TEXT_BYTES => format!("{MAX_TEXT_BYTES} bytes"),
            _ => return Ok(()),
        };
        Err(failure(at, format!("the file has more than {exceeded} once its aliases are followed")))
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, Failure> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Value::Sequence(items)),
                (event, at) => items.push(self.node(event, at, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, Failure> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut merged: Vec<Entry> = Vec::new();
        let mut seen: HashMap<String, SourceLocation> = HashMap::new();
        loop {
            let (key, location) = match self.next()? {
                (Event::MappingEnd { .. }, _) => break,
                (event, at) => (self.node(event, at, depth + 1)?, at),
            };
            let (event, at) = self.next()?;
            let value = self.node(event, at, depth + 1)?;
            let Value::Scalar { text, quoted } = &key.value else {
                return Err(failure(location, format!("a key is a single value, not {}", key.kind())));
            };
            if text == "<<" && !quoted {
                merge(&value, &mut merged)?;
                continue;
            }
            if let Some(first) = seen.insert(text.clone(), location) {
                return Err(failure(
                    location,
                    format!("the key {text:?} is declared twice: first on line {}", first.line),
                ));
            }
            entries.push(Entry { key: text.clone(), location, value });
        }
        // YAML merge type: the mapping's own keys win, then those of the first merged mapping.
        for entry in merged {
            if !seen.contains_key(&entry.key) {
                seen.insert(entry.key.clone(), entry.location);
                entries.push(entry);
            }
        }
        Ok(Value::Mapping(entries))
    }
}

fn merge(value: &Rc<Node>, into: &mut Vec<Entry>) -> Result<(), Failure> {
    match &value.value {
        Value::Mapping(entries) => into.extend(entries.iter().cloned()),
        Value::Sequence(items) if items.iter().all(|i| matches!(i.value, Value::Mapping(_))) => {
            for item in items {
                merge(item, into)?;
            }
        }
        _ => {
            return Err(failure(
                value.location,
                format!("<< merges a mapping or a list of mappings, not {}", value.kind()),
            ));
        }
    }
    Ok(())
}

fn unknown_tag(word: &str) -> String {
    format!(
        "the tag {word} is not supported: remove it; the supported tags are !reset, !override and YAML's own, like \
         !!str"
    )
}

/// The parser's message, with a hint where it lacks one.
fn advice(error: &str) -> String {
    match error {
        _ if error.contains("tab") => format!("{error}: indent with spaces"),
        "recursion limit exceeded" => format!("nested more than {MAX_DEPTH} levels deep"),
        _ => error.to_owned(),
    }
}

impl Value {
    /// The value with a YAML tag (`!!str 1`); `None` when it does not match the tag.
    fn with_yaml_tag(self, word: &str) -> Option<Self> {
        match (word, self) {
            ("str", Self::Scalar { text, .. }) => Some(Self::Scalar { text, quoted: true }),
            // yq writes merge keys as `!!merge <<`.
            ("int" | "float" | "bool" | "null" | "merge", value @ Self::Scalar { .. })
            | ("seq", value @ Self::Sequence(_))
            | ("map", value @ Self::Mapping(_)) => Some(value),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(file: &str, text: &str) -> Result<Vec<Rc<Node>>, Problems> {
        let mut problems = Problems::new();
        let id = problems.file(file, text);
        let documents = super::parse(id, text, &mut problems);
        problems.finish(documents)
    }

    fn scalar(node: &Node, path: &[&str]) -> String {
        match (&node.value, path) {
            (Value::Scalar { text, .. }, []) => text.clone(),
            (Value::Mapping(entries), [key, rest @ ..]) => {
                scalar(&entries.iter().find(|e| e.key == *key).expect("the key is there").value, rest)
            }
            other => panic!("{other:?}"),
        }
    }

    /// A line break inside quotation marks is a space (YAML 1.2, 7.3.1).
    #[test]
    fn a_quoted_text_continues_after_any_line_break() {
        for line_break in ["\n", "\r\n", "\r"] {
            let text = ["a:", "  b: 'one", "  two", "three'", ""].join(line_break);
            assert_eq!(scalar(&parse("f.yml", &text).unwrap()[0], &["a", "b"]), "one two three", "{line_break:?}");
        }
    }

    #[test]
    fn merge_keys_are_resolved_and_the_mapping_itself_wins() {
        let text = "base: &b {image: x, user: u}\nmore: &m {user: v, tty: yes}\nweb: {<<: [*b, *m], image: y}\n";
        let tree = parse("f", text).unwrap();
        let get = |key| scalar(&tree[0], &["web", key]);
        assert_eq!((get("image"), get("user"), get("tty")), ("y".into(), "u".into(), "yes".into()));
    }

    #[test]
    fn texts_that_other_parsers_accept_are_accepted() {
        let tree = parse("f", "a:\n  b: '{\n    \"x\": 1,\n  \"y\": 2\n  }'\n  c: 1\n").unwrap();
        assert_eq!(scalar(&tree[0], &["a", "b"]), "{ \"x\": 1, \"y\": 2 }");
        assert_eq!(scalar(&tree[0], &["a", "c"]), "1");
        let tree = parse("f", "x: &x {restart: always}\nweb:\n  !!merge <<: *x\n  image: y\n").unwrap();
        assert_eq!(scalar(&tree[0], &["web", "restart"]), "always");
    }

    #[test]
    fn comments_are_allowed_everywhere() {
        let tree = parse("f", "# a\na: 1 # b\n# c\nb: # d\n  - x # e\n  # f\nc: [y, # g\n z]\n").unwrap();
        assert_eq!((scalar(&tree[0], &["a"]), tree.len()), ("1".into(), 1));
    }

    #[test]
    fn problems_have_file_line_column_and_a_caret() {
        let error = parse("stack.yml", "a: 1\nb:\n  c: 1\n  c: 2\n").unwrap_err();
        assert_eq!(
            error.to_string(),
            "stack.yml:4:3: the key \"c\" is declared twice: first on line 3\n  4 |   c: 2\n    |   ^"
        );
    }

    #[test]
    fn exponential_aliases_are_refused_early() {
        let mut text = String::from("a0: &a0 [x,x,x,x,x,x,x,x,x]\n");
        for i in 1..30 {
            let of = format!("*a{}", i - 1);
            text.push_str(&format!("a{i}: &a{i} [{}]\n", vec![of; 9].join(",")));
        }
        assert!(parse("f", &text).unwrap_err().to_string().contains("more than 200000 values"));
    }

    #[test]
    fn aliases_count_with_their_bytes_and_their_depth() {
        let long = format!("a: &a {}\nb: [{}]\n", "x".repeat(100_000), "*a,".repeat(20_000));
        assert!(parse("f", &long).unwrap_err().to_string().contains("more than 16777216 bytes"));
        let open = "[".repeat(60);
        let close = "]".repeat(60);
        let deep = format!("a: &a {open}x{close}\nb: {open}*a{close}\n");
        assert!(parse("f", &deep).unwrap_err().to_string().contains("more than 100 levels"));
    }

    #[test]
    fn depth_size_tags_and_tabs_are_refused() {
        for text in ["[".repeat(5000), "a: !include x".into(), "a:\n\tb: 1".into(), "x".repeat(MOST_BYTES + 1)] {
            assert!(parse("f", &text).is_err());
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in "[ \\t\\na-c:{}\\[\\],&*!<>|'\"#-]{0,80}") {
            let _ = parse("f", &text).map_err(|e| e.to_string());
        }
    }
}
