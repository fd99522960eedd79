//! Splits the arguments of an instruction.

/// Splits at blanks outside quotes. Quotes and escape characters stay, because expansion needs them.
pub fn raw_words(text: &str, escape: char) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if quote.is_none() && c.is_whitespace() {
            if !word.is_empty() {
                words.push(std::mem::take(&mut word));
            }
            continue;
        }
        word.push(c);
        if c == escape && quote != Some('\'') {
            word.extend(chars.next());
        } else if quote == Some(c) {
            quote = None;
        } else if quote.is_none() && matches!(c, '"' | '\'') {
            quote = Some(c);
        }
    }
    if !word.is_empty() {
        words.push(word);
    }
    words
}

/// The exec form: a JSON list of strings.
pub fn json_words(text: &str) -> Option<Vec<String>> {
    text.trim_start().starts_with('[').then(|| serde_json::from_str(text).ok())?
}

/// A list in its JSON form, or words split at blanks whatever the quotes, as BuildKit reads paths.
pub fn list(text: &str) -> Vec<String> {
    json_words(text).unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect())
}

/// Joins `<<` and the name after it to one word. A shift within `$(( ))` stays as it is.
pub fn with_heredocs_joined(words: Vec<String>) -> Vec<String> {
    let mut joined: Vec<String> = Vec::with_capacity(words.len());
    let mut is_arithmetic = false;
    for word in words {
        let is_operator =
            |last: &&mut String| matches!(last.trim_start_matches(|c: char| c.is_ascii_digit()), "<<" | "<<-");
        let next =
            if word.rfind("((") == word.rfind("))") { is_arithmetic } else { word.rfind("((") > word.rfind("))") };
        match joined.last_mut().filter(is_operator) {
            Some(last) if !is_arithmetic => *last = format!("{last} {word}"),
            _ => joined.push(word),
        }
        is_arithmetic = next;
    }
    joined
}

/// The first of the options that differs least from `word`, by two letters at most.
pub fn nearest<'a>(word: &str, options: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |name: &str| {
        if name.len().abs_diff(word.len()) > 2 || word.len() > 64 {
            return 3;
        }
        strsim::levenshtein(word, name)
    };
    let ranked = options.into_iter().map(|name| (distance(name), name));
    ranked.min_by_key(|(distance, _)| *distance).filter(|(distance, _)| *distance <= 2).map(|(_, name)| name)
}
