//! The tokens of one text, between the tokenizer and the index.

/// Tokens in their order. A token that extends the one before it shares its bytes, so all prefixes of a word take four bytes each.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Tokens {
    text: String,
    /// Twice the number of bytes that each token adds to `text`, plus one if it extends the token before it.
    steps: Vec<u32>,
    /// The offset of the last token in `text`.
    last_start: usize,
}

impl Tokens {
    pub(super) fn push(&mut self, token: &str) {
        let added = token.strip_prefix(&self.text[self.last_start..]);
        if added.is_none() {
            self.last_start = self.text.len();
        }
        let (extends, added) = (added.is_some(), added.unwrap_or(token));
        self.steps.push((added.len() as u32) << 1 | u32::from(extends));
        self.text.push_str(added);
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().scan(0..0, |range, step| {
            *range = if step & 1 == 1 { range.start } else { range.end }..range.end + (step >> 1) as usize;
            Some(&self.text[range.clone()])
        })
    }
}

impl<T: AsRef<str>> FromIterator<T> for Tokens {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Tokens {
        let mut tokens = Tokens::default();
        all.into_iter().for_each(|token| tokens.push(token.as_ref()));
        tokens
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_share_their_bytes_and_all_tokens_come_back() {
        let all = ["g", "gr", "grü", "grün", "grün", "gr", "x", "", "xy"];
        let tokens = Tokens::from_iter(all);
        assert_eq!((tokens.iter().collect::<Vec<_>>(), tokens.text.as_str()), (all.to_vec(), "grüngrxxy"));
    }
}
