//! Divides passages until the embedding model reads all of each. The server counts the tokens.

use super::draft::Draft;
use crate::Failure;
use crate::client::Client;
use crate::models::count_tokens;

/// A part may be this much longer than an even share, so that it can end with a sentence.
const SLACK: f64 = 1.3;

/// How much of a text a model reads.
pub(super) struct Window {
    pub(super) model: String,
    pub(super) tokens: usize,
    /// If not, long texts are only marked.
    pub(super) divides: bool,
}

impl Window {
    /// Whether the server can count this model's tokens. Older servers cannot.
    pub(super) fn is_countable(&self, client: &Client) -> Result<bool, Failure> {
        match self.count(client, ["a".to_owned()].into_iter()) {
            Err(Failure::Refused(_)) => Ok(false),
            counted => counted.map(|_| true),
        }
    }

    /// Returns drafts that either fit or are marked as cut, in the same order.
    pub(super) fn fit(&self, client: &Client, drafts: Vec<Draft>) -> Result<Vec<Draft>, Failure> {
        // Each draft has its position, followed by that of the part for each time that it was divided.
        let mut open: Vec<_> = drafts.into_iter().enumerate().map(|(at, draft)| (vec![at], draft)).collect();
        let mut done = Vec::new();
        while !open.is_empty() {
            let counts = self.count(client, open.iter().map(|(_, draft)| draft.embedded()))?;
            let mut long = Vec::new();
            for ((at, mut draft), tokens) in open.drain(..).zip(counts) {
                if tokens > self.tokens && self.divides && draft.is_divisible() {
                    long.push((at, draft, tokens));
                } else {
                    draft.is_cut = tokens > self.tokens;
                    done.push((at, draft));
                }
            }
            let counts = self.count(client, long.iter().map(|(_, draft, _)| draft.embedded_heading.clone()))?;
            for ((at, draft, tokens), of_heading) in long.into_iter().zip(counts) {
                let parts = self.reduce(draft, tokens, of_heading).into_iter().enumerate();
                open.extend(parts.map(|(number, part)| ([&at[..], &[number]].concat(), part)));
            }
        }
        done.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(done.into_iter().map(|(_, draft)| draft).collect())
    }

    /// Says what the model does not read of a fitted draft.
    pub(super) fn loss(&self, draft: &Draft) -> Option<String> {
        let why = match (draft.is_cut, draft.is_divisible()) {
            (true, true) => "this collection keeps its longer passages, which a new one would split",
            (true, false) => "a row with an ID or a vector is not split",
            _ if draft.embedded_heading != draft.passage.heading => {
                "a long heading is shortened to leave room for the text"
            }
            _ => return None,
        };
        Some(format!("embedded only in part, because the model reads {} tokens and {why}", self.tokens))
    }

    /// Shortens the heading if it takes more than half of the window, and divides the text otherwise.
    fn reduce(&self, mut draft: Draft, tokens: usize, of_heading: usize) -> Vec<Draft> {
        let heading = &draft.embedded_heading;
        if of_heading > self.tokens / 2 && !heading.is_empty() {
            let beginning = &heading[..heading.floor_char_boundary(heading.len() * 3 / 4)];
            draft.embedded_heading = heading.split_once(" > ").map_or(beginning, |(_, lower)| lower).to_owned();
            return vec![draft];
        }
        let [room, needed] = [self.tokens, tokens].map(|all| all.saturating_sub(of_heading).max(1) as f64);
        let share = (SLACK / (needed / room).ceil().max(2.0)).min(room / needed);
        let chars_max = (draft.passage.text.chars().count() as f64 * share) as usize;
        draft.divided(chars_max.max(1))
    }

    fn count(&self, client: &Client, texts: impl Iterator<Item = String>) -> Result<Vec<usize>, Failure> {
        count_tokens(client, &self.model, self.tokens, &texts.collect::<Vec<_>>())
    }
}
