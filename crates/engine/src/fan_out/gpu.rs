//! Offers the reads of a batch to a GPU before the remaining ones run on the CPU.

use std::sync::Arc;
use std::time::Instant;

use quiver_core::index::Stop;
use quiver_shard::{Shard, explained};

use super::traits::{MadePart, ShardRead};
use crate::error_conversions::from_read;
use crate::explain::PartPlan;
use crate::pool::Admission;
use crate::{Engine, Error};

/// Reads that a GPU answers in one job: enough to fill it, and few enough for several threads to have their part.
const TOGETHER_MAX: usize = 256;

impl Engine {
    /// The parts of reads that a GPU answers together; none for the others.
    pub(crate) async fn parts_of_gpu<A: ShardRead>(
        &self,
        admission: &Admission,
        shard: &Arc<Shard>,
        asked: &[Arc<A>],
        deadline: Option<Instant>,
    ) -> Result<Vec<Option<MadePart<A>>>, Error> {
        // A GPU would find expired points, too.
        if asked.len() < 2
            || shard.has_expiry()
            || !asked.chunks(TOGETHER_MAX).any(|asked| A::are_for_gpu(asked, shard))
        {
            return Ok(asked.iter().map(|_| None).collect());
        }
        let jobs = asked.chunks(TOGETHER_MAX).map(|asked| {
            let (asked, shard) = (asked.to_vec(), Arc::clone(shard));
            move |stop: &Stop| {
                let began = Instant::now();
                let (parts, plan) = explained(|| A::parts_of_gpu(&asked, &shard, stop));
                let how = Arc::new(PartPlan { took: began.elapsed(), plan });
                let made = |part: Option<A::Part>| part.map(|part| (part, Some(Arc::clone(&how))));
                parts
                    .map(|parts| parts.into_iter().map(made).collect::<Vec<_>>())
                    .map_err(|error| from_read(error, A::WHAT))
            }
        });
        let parts = self.shared.pool.run_all(admission, A::WHAT, deadline, jobs.collect()).await?;
        Ok(parts.into_iter().flatten().collect())
    }
}
