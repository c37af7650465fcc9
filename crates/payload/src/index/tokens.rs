//! The keywords of a point, or the tokens of its texts, on their way to the index. They share one buffer, because there may be millions.

const LONG_STEP: u8 = u8::MAX;

/// Tokens in their order. A token that extends the one before it shares its bytes, so all prefixes of a word take one byte each.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Tokens {
    text: String,
    /// Twice the number of bytes that each token adds to `text`, plus one if it extends the token before it. That is
    /// [`LONG_STEP`] if it is too large, and then stands in `long_steps`.
    steps: Vec<u8>,
    long_steps: Vec<u32>,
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
        let step = (added.len() as u32) << 1 | u32::from(extends);
        self.steps.push(step.min(LONG_STEP.into()) as u8);
        self.long_steps.extend((step >= LONG_STEP.into()).then_some(step));
        self.text.push_str(added);
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.text.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        let mut long_steps = self.long_steps.iter();
        self.steps.iter().scan(0..0, move |range, step| {
            let step = if *step == LONG_STEP { *long_steps.next()? } else { u32::from(*step) };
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

/// The tokens of each text of a point.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Texts {
    tokens: Tokens,
    /// The number of tokens of each text.
    lengths: Vec<u32>,
}

impl Texts {
    /// Adds a text, whose tokens `fill` passes to its argument.
    pub(super) fn push(&mut self, fill: impl FnOnce(&mut dyn FnMut(&str))) {
        let before = self.tokens.len();
        fill(&mut |token| self.tokens.push(token));
        self.lengths.push((self.tokens.len() - before) as u32);
    }

    pub(super) fn text_count(&self) -> usize {
        self.lengths.len()
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.tokens.text_bytes()
    }

    /// Returns the number of tokens, in which a text without any counts as one.
    pub(super) fn entry_count(&self) -> usize {
        self.lengths.iter().map(|length| *length.max(&1) as usize).sum()
    }

    /// Calls `visit` with the tokens of each text.
    pub(super) fn for_each<'a>(&'a self, mut visit: impl FnMut(&mut dyn Iterator<Item = &'a str>)) {
        let mut tokens = self.tokens.iter();
        for length in &self.lengths {
            let mut own = tokens.by_ref().take(*length as usize);
            visit(&mut own);
            own.for_each(drop);
        }
    }
}

impl<T: IntoIterator<Item: AsRef<str>>> FromIterator<T> for Texts {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Texts {
        let mut texts = Texts::default();
        all.into_iter().for_each(|text| texts.push(|add| text.into_iter().for_each(|token| add(token.as_ref()))));
        texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_share_their_bytes_and_all_tokens_come_back() {
        let all = ["g", "gr", "grü", "grün", "grün", "gr", "x", "", "xy"];
        let tokens = Texts::from_iter([&all[..2], &[], &all[2..]]).tokens;
        assert_eq!((tokens.iter().collect::<Vec<_>>(), tokens.text.as_str()), (all.to_vec(), "grüngrxxy"));
    }

    #[test]
    fn long_tokens_come_back() {
        let all = [126, 253, 381, 1, 127, 0, 128, 100_000].map(|len| "x".repeat(len));
        let all = Vec::from_iter(all.iter().map(String::as_str).chain(["y"]));
        assert_eq!(Texts::from_iter([&all]).tokens.iter().collect::<Vec<_>>(), all);
    }
}
