//! Raft terms that are never used twice, not even by a restored or copied cluster.
//!
//! Raft takes two entries with the same term and index for the same entry. That is wrong if disks go back in time and a term is repeated.
//! A candidate therefore puts the number of the election into the upper half of its term, and a random number into the lower half. To
//! earlier versions, such a term is just a large number.

use std::fmt;

use openraft::vote::RaftTerm;
use serde::{Deserialize, Serialize};

use crate::runtime;
#[cfg(test)]
use crate::simulation::{self, Mutant};

const RANDOM_BITS: u32 = 32;

/// A term as it is stored and sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Term(pub(crate) u64);

impl Term {
    /// Nobody leads in this term. The first entry of a group has it.
    pub(crate) const ZERO: Term = Term(0);

    /// Returns the number of the election, which is what operators see as the term.
    pub(crate) fn number(self) -> u64 {
        match self.0 >> RANDOM_BITS {
            // An earlier version has chosen it.
            0 => self.0,
            number => number,
        }
    }
}

impl RaftTerm for Term {
    fn next(&self) -> Term {
        // A forgotten vote is easiest to notice if candidates share their terms, as those of earlier versions do.
        #[cfg(test)]
        if simulation::has(Mutant::ForgetsVotes) {
            return Term(self.0 + 1);
        }
        Term((self.number() + 1) << RANDOM_BITS | runtime::random() >> RANDOM_BITS)
    }

    fn as_u64(&self) -> Option<u64> {
        Some(self.number())
    }
}

/// openraft's test suite for log stores needs this.
#[cfg(test)]
impl From<u64> for Term {
    fn from(term: u64) -> Term {
        Term(term)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_count_elections_and_are_not_repeated() {
        for term in [Term::ZERO, Term(7), Term(7).next()] {
            assert!(term.next() > term);
            assert_eq!(term.next().number(), term.number() + 1);
            assert_ne!(term.next(), term.next());
        }
    }
}
