//! Compares three ways: what was sent last, what the client has now, and what is in the volume.

use super::{Content, Entry, EntryPair, Listing, Tracking};

/// What is at a path of the volume. Owners and modes do not count: entrypoints change them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    Nothing,
    Content(Content),
    /// Docker makes one for a missing path, also where a file was meant.
    EmptyDirectory,
    /// A socket, a device, or a file that is neither the sent nor the new one.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The volume needs no other content.
    Agreed,
    /// Only the client has added, changed or removed it.
    Send,
    /// Containers have changed or removed what was sent, and the client has no other content for it.
    Modified,
    /// Both sides have new content.
    Conflict,
}

/// A path that has changed on some side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference<'a> {
    pub path: &'a [u8],
    pub sent: Option<&'a Entry>,
    pub new: Option<&'a Entry>,
    pub verdict: Verdict,
}

impl Found {
    pub fn is(&self, content: Option<&Content>) -> bool {
        match self {
            Self::Nothing => content.is_none(),
            Self::Content(found) => content == Some(found),
            Self::EmptyDirectory => content == Some(&Content::Directory),
            Self::Other => false,
        }
    }
}

pub fn verdict(sent: Option<&Content>, new: Option<&Content>, found: &Found) -> Verdict {
    // The files of a removed folder count, not the folder.
    let is_removed_folder = sent == new && sent == Some(&Content::Directory) && *found == Found::Nothing;
    if found.is(new) || is_removed_folder {
        Verdict::Agreed
    } else if found.is(sent) || (sent.is_none() && *found == Found::EmptyDirectory) {
        Verdict::Send
    } else if sent == new || new.is_none() {
        Verdict::Modified
    } else {
        Verdict::Conflict
    }
}

/// The differences, folders before their content. Empty if the client has changed nothing; the volume is then not read.
/// `look` gets a path with its sent and its new entry.
///
/// # Errors
/// Those of `look`.
pub fn compare<'a, E>(
    sent: &'a Listing,
    new: &'a Listing,
    mut look: impl FnMut(&[u8], Option<&Entry>, Option<&Entry>) -> Result<Found, E>,
) -> Result<Vec<Difference<'a>>, E> {
    let mut differences = Vec::new();
    if sent.beside(new).all(|pair| is_same(pair.old, pair.new)) {
        return Ok(differences);
    }
    for EntryPair { path, old: sent, new } in sent.beside(new) {
        let found = look(path, sent, new)?;
        let verdict = verdict(sent.map(|entry| &entry.content), new.map(|entry| &entry.content), &found);
        if verdict != Verdict::Agreed || !is_same(sent, new) {
            differences.push(Difference { path, sent, new, verdict });
        }
    }
    Ok(differences)
}

fn is_same(sent: Option<&Entry>, new: Option<&Entry>) -> bool {
    sent.zip(new).is_some_and(|(sent, new)| sent.is_like(new))
}

/// Whether a writable folder would lose a file that git cannot bring back. An edit is a loss only where git ignores
/// the file, since each checkout then has its own.
pub fn is_loss(sent: Option<&Entry>, new: Option<&Entry>) -> bool {
    let Some(sent) = sent else { return false };
    let replaces_data = |new: &Entry| {
        new.content == Content::Directory
            || (new.content != sent.content && [sent.tracking, new.tracking].contains(&Tracking::Ignored))
    };
    sent.tracking != Tracking::Tracked && sent.content != Content::Directory && new.is_none_or(replaces_data)
}

/// Forgets that the untracked entries which `new` lacks were sent, so that they count as the containers'. Returns
/// whether there were any.
pub fn forget_untracked(sent: &mut Listing, new: &Listing) -> bool {
    let count = sent.0.len();
    sent.0.retain(|path, entry| entry.tracking == Tracking::Tracked || new.0.contains_key(path));
    sent.0.len() < count
}

/// Whether the client adds or removes a file that git does not track. A program that runs on the client does that to
/// its data, as with the journal of a database.
pub fn may_be_data(sent: Option<&Entry>, new: Option<&Entry>) -> bool {
    match (sent, new) {
        (Some(entry), None) | (None, Some(entry)) => {
            entry.tracking != Tracking::Tracked && entry.content != Content::Directory
        }
        (Some(_), Some(_)) | (None, None) => false,
    }
}

/// Whether two versions of the same data would be mixed. An edit of one file may stand beside another file that
/// containers have rewritten.
pub fn would_mix(differences: &[Difference<'_>]) -> bool {
    let has = |verdict| differences.iter().any(|difference| difference.verdict == verdict);
    let sends_data = differences.iter().any(|one| one.verdict == Verdict::Send && may_be_data(one.sent, one.new));
    has(Verdict::Conflict) || (sends_data && has(Verdict::Modified))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::digest::Digest;

    fn file(byte: u8) -> Content {
        Content::File { size: 1, digest: Digest::of(&[byte]) }
    }

    #[test]
    fn each_side_keeps_what_only_it_has_changed() {
        let a = Some(file(0));
        let b = Some(file(1));
        let c = Some(file(2));
        let folder = Some(Content::Directory);
        let link = Some(Content::Link(b"/etc".to_vec()));
        for (sent, new, found, expected) in [
            (&None, &a, &None, Verdict::Send),
            (&a, &b, &a, Verdict::Send),
            (&a, &None, &a, Verdict::Send),
            (&a, &a, &a, Verdict::Agreed),
            (&a, &b, &b, Verdict::Agreed),
            (&a, &None, &None, Verdict::Agreed),
            (&folder, &folder, &None, Verdict::Agreed),
            (&a, &a, &b, Verdict::Modified),
            (&a, &a, &None, Verdict::Modified),
            (&a, &None, &b, Verdict::Modified),
            (&folder, &folder, &link, Verdict::Modified),
            (&a, &b, &c, Verdict::Conflict),
            (&a, &b, &None, Verdict::Conflict),
            (&None, &a, &b, Verdict::Conflict),
            (&None, &a, &folder, Verdict::Conflict),
        ] {
            let found = found.clone().map_or(Found::Nothing, Found::Content);
            assert_eq!(verdict(sent.as_ref(), new.as_ref(), &found), expected, "{sent:?} {new:?} {found:?}");
        }
        assert_eq!(verdict(None, a.as_ref(), &Found::EmptyDirectory), Verdict::Send);
    }

    #[test]
    fn what_git_cannot_bring_back_is_a_loss_unless_it_is_an_edit() {
        use Tracking::{Ignored, Tracked, Untracked};
        let entry = |byte, tracking| Entry { content: file(byte), mode: 0, uid: 0, gid: 0, mtime: 0, tracking };
        let losses =
            |new: Option<Entry>| [Tracked, Untracked, Ignored].map(|was| is_loss(Some(&entry(0, was)), new.as_ref()));
        assert_eq!(losses(None), [false, true, true]);
        assert_eq!(losses(Some(entry(1, Untracked))), [false, false, true]);
        assert_eq!(losses(Some(entry(1, Ignored))), [false, true, true]);
        assert_eq!(losses(Some(entry(0, Ignored))), [false; 3]);
    }

    type Tree = BTreeMap<u8, u8>;

    fn tree() -> impl Strategy<Value = Tree> {
        proptest::collection::btree_map(0..5u8, 0..3u8, 0..5)
    }

    fn listing(tree: &Tree) -> Listing {
        let entry = |byte: u8| Entry {
            content: file(byte),
            mode: 0o644,
            uid: 0,
            gid: 0,
            mtime: 0,
            tracking: Tracking::Untracked,
        };
        Listing(tree.iter().map(|(name, byte)| (vec![*name], entry(*byte))).collect())
    }

    /// The volume after what may be sent, and whether that mixes both sides.
    fn send(sent: &Tree, new: &Tree, volume: &Tree) -> (Tree, bool) {
        let look = |path: &[u8]| volume.get(&path[0]).map_or(Found::Nothing, |byte| Found::Content(file(*byte)));
        let before = listing(sent);
        let after = listing(new);
        let differences = compare(&before, &after, |path, _, _| Ok::<_, ()>(look(path))).unwrap();
        let mut volume = volume.clone();
        for name in differences.iter().filter(|one| one.verdict == Verdict::Send).map(|one| one.path[0]) {
            volume.remove(&name);
            volume.extend(new.get(&name).map(|byte| (name, *byte)));
        }
        (volume, would_mix(&differences))
    }

    proptest! {
        #[test]
        fn what_containers_wrote_stays_and_the_rest_follows_the_client(sent in tree(), new in tree(), volume in tree()) {
            let (after, _) = send(&sent, &new, &volume);
            for name in 0..5 {
                let owner = if volume.get(&name) == sent.get(&name) { &new } else { &volume };
                prop_assert_eq!(after.get(&name), owner.get(&name));
            }
            prop_assert_eq!(send(&sent, &new, &after).0, after);
        }

        #[test]
        fn without_a_mix_no_file_comes_or_goes_beside_a_rewritten_one(sent in tree(), new in tree(), volume in tree()) {
            let (after, is_mixed) = send(&sent, &new, &volume);
            let is_the_clients = sent.keys().chain(new.keys()).all(|name| after.get(name) == new.get(name));
            prop_assert!(is_mixed || is_the_clients || after.keys().eq(volume.keys()));
        }

        #[test]
        fn an_edit_is_no_mix_with_another_rewritten_file(edited in 1..3u8, rewritten in 1..3u8) {
            let tree = |first, second| Tree::from([(0, first), (1, second)]);
            prop_assert_eq!(send(&tree(0, 0), &tree(edited, 0), &tree(0, rewritten)), (tree(edited, rewritten), false));
        }

        #[test]
        fn an_untouched_volume_follows_the_client_there_and_back(sent in tree(), new in tree()) {
            prop_assert_eq!(send(&sent, &new, &sent), (new.clone(), false));
            prop_assert_eq!(send(&new, &sent, &new), (sent, false));
        }
    }
}
