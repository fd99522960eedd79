//! Live pages. A page is made of pieces, elements with an id. When the cluster has changed, the page is made again, once
//! for all who look at it, and the pieces that differ are sent to them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use maud::Html;
use parking_lot::Mutex;
use rand::RngExt;

/// Pages that are kept for readers.
const PAGES: usize = 200;

/// Marks the ends of pieces in the text of a page. Random, so that no text of users can have it.
fn mark() -> &'static str {
    static MARK: OnceLock<String> = OnceLock::new();
    MARK.get_or_init(|| format!("\u{1}{:032x}", rand::rng().random::<u128>()))
}

/// An element that is updated on its own. It must be one element, and have this id.
pub fn piece(id: &str, element: &Html) -> Html {
    // An id may have text of users, and a control character in it would end it here.
    let id: String = id.chars().filter(|c| !c.is_control()).collect();
    let mark = mark();
    let start = Html::from_already_escaped(format!("{mark}({id}\u{1}"));
    let end = Html::from_already_escaped(format!("{mark})"));
    maud::html! { (start) (element) (end) }
}

#[derive(Debug, Default, PartialEq)]
struct Piece {
    id: String,
    html: String,
}

/// A page at one revision of the cluster.
pub struct Page {
    pub revision: u64,
    pub html: String,
    /// Inner ones first. Where a piece contains another one, it has a placeholder for that.
    pieces: Vec<Piece>,
    /// The message for readers of the page before this one.
    update: Option<(u64, Option<Bytes>)>,
}

impl Page {
    pub fn new(revision: u64, marked: &str, before: Option<&Self>) -> Self {
        let (html, pieces) = split(marked);
        let mut page = Self { revision, html, pieces, update: None };
        page.update = before.map(|before| (before.revision, page.difference(Some(before))));
        page
    }

    /// The message for a reader of `before`; `None` when nothing differs. A reader of an unknown page gets all pieces.
    pub fn since(&self, before: Option<&Self>) -> Option<Bytes> {
        match (&self.update, before) {
            (Some((revision, update)), Some(before)) if *revision == before.revision => update.clone(),
            _ => self.difference(before),
        }
    }

    fn difference(&self, before: Option<&Self>) -> Option<Bytes> {
        let old: HashMap<&str, &str> =
            before.iter().flat_map(|page| &page.pieces).map(|piece| (piece.id.as_str(), piece.html.as_str())).collect();
        let new = self.pieces.iter().filter(|piece| old.get(piece.id.as_str()) != Some(&piece.html.as_str()));
        message(&new.map(|piece| piece.html.as_str()).collect::<Vec<_>>())
    }
}

/// A server-sent event (HTML standard, 9.2); `None` without pieces.
fn message(pieces: &[&str]) -> Option<Bytes> {
    if pieces.is_empty() {
        return None;
    }
    let json = serde_json::to_string(pieces).ok()?;
    Some(Bytes::from(format!("data: {json}\n\n")))
}

/// The text of a page that is not live.
pub fn without_marks(marked: &str) -> String {
    let (html, _) = split(marked);
    html
}

/// The page without marks, and its pieces.
fn split(marked: &str) -> (String, Vec<Piece>) {
    let mut html = String::with_capacity(marked.len());
    let mut pieces = Vec::new();
    let mut open: Vec<Piece> = Vec::new();
    let mut add = |text: &str, open: &mut Vec<Piece>| {
        html.push_str(text);
        if let Some(piece) = open.last_mut() {
            piece.html.push_str(text);
        }
    };
    let mut parts = marked.split(mark());
    add(parts.next().unwrap_or_default(), &mut open);
    for part in parts {
        if let Some((id, text)) = part.strip_prefix('(').and_then(|part| part.split_once('\u{1}')) {
            open.push(Piece { id: id.to_owned(), html: String::new() });
            add(text, &mut open);
        } else if let Some(text) = part.strip_prefix(')') {
            let piece = open.pop().unwrap_or_default();
            if let Some(outer) = open.last_mut() {
                let placeholder = maud::html! { template data-keep=(piece.id) {} }.into_string();
                outer.html.push_str(&placeholder);
            }
            pieces.push(piece);
            add(text, &mut open);
        }
    }
    (html, pieces)
}

/// Locked while the page is made.
type LatestPage = Mutex<Option<Arc<Page>>>;

/// Pages that somebody looks at, by address and role. The first reader makes a page; the others wait for it.
#[derive(Default)]
pub struct Pages(Mutex<HashMap<String, Arc<LatestPage>>>);

impl Pages {
    pub fn get(&self, key: &str, revision: u64, make: impl FnOnce() -> String) -> Arc<Page> {
        // A page that was not finished is made again.
        let mut all = self.0.lock();
        if all.len() > PAGES {
            all.retain(|_, place| Arc::strong_count(place) > 1);
        }
        let place = all.entry(key.to_owned()).or_default().clone();
        drop(all);
        let mut page = place.lock();
        match &*page {
            Some(page) if page.revision >= revision => page.clone(),
            before => {
                let made = Arc::new(Page::new(revision, &make(), before.as_deref()));
                *page = Some(made.clone());
                made
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_never_becomes_part_of_the_page() {
        let page = Page::new(1, &piece("a\u{1}<b>", &maud::html! { p { "text" } }).into_string(), None);
        assert_eq!(page.html, "<p>text</p>");
        assert_eq!(page.pieces, [Piece { id: "a<b>".to_owned(), html: "<p>text</p>".to_owned() }]);
    }

    #[test]
    fn only_pieces_that_differ_are_sent() {
        let row = |id: &str, text: &str| piece(id, &maud::html! { li id=(id) { (text) } }).into_string();
        let list =
            |rows: &str| piece("l", &Html::from_already_escaped(format!("<ul id=\"l\">{rows}</ul>"))).into_string();
        let first = Page::new(1, &list(&(row("a", "1") + &row("b", "\u{1}(x"))), None);
        assert_eq!(first.html, "<ul id=\"l\"><li id=\"a\">1</li><li id=\"b\">\u{1}(x</li></ul>");
        let second = Page::new(2, &list(&(row("a", "2") + &row("b", "\u{1}(x"))), Some(&first));
        assert_eq!(second.since(Some(&first)).unwrap(), "data: [\"<li id=\\\"a\\\">2</li>\"]\n\n");
        let third = Page::new(3, &list(&row("b", "\u{1}(x")), Some(&second));
        let keep = "<ul id=\\\"l\\\"><template data-keep=\\\"b\\\"></template></ul>";
        assert_eq!(third.since(Some(&second)).unwrap(), format!("data: [\"{keep}\"]\n\n"));
        assert!(third.since(Some(&third)).is_none());
        assert!(third.since(None).is_some(), "a reader of an unknown page gets all pieces");
    }
}
