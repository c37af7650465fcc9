//! Validation of queries and prefetches (docs/protocol.md, "Queries") that REST and gRPC share.

use quiver_model::formula::{Decay, Expression, Variable};
use quiver_model::query::{
    Direction, Fusion, LookupFrom, Matrix, Mmr, OrderBy, QueryLevel, Ranking, RecommendStrategy, RelevanceFeedback,
    SearchOptions, StartFrom, Target,
};
use quiver_model::{Filter, PointId, VectorName};

use crate::checks::{self, At, Checked, ValidationErrors};
use crate::status::ApiError;

/// The default `limit` of queries and prefetches.
pub const LIMIT_DEFAULT: u64 = 10;
pub const GROUP_SIZE_DEFAULT: u64 = 3;
pub const MATRIX_SAMPLE_DEFAULT: u64 = 10;
pub const MATRIX_LIMIT_DEFAULT: u64 = 3;
/// The largest `candidates_limit` of maximal marginal relevance.
const MMR_CANDIDATES_MAX: u64 = 16_384;
const MMR_DIVERSITY_DEFAULT: f32 = 0.5;
/// With it, the first point of a list adds 1/2.
const RRF_K_DEFAULT: u64 = 2;
const DECAY_SCALE_DEFAULT: f64 = 1.0;
const DECAY_MIDPOINT_DEFAULT: f64 = 0.5;
const TEXT_K_DEFAULT: f32 = 1.2;
const TEXT_B_DEFAULT: f32 = 0.75;

/// The parts of a query or a prefetch.
pub struct LevelParts {
    pub prefetch: Vec<QueryLevel>,
    /// `None`: the level has no `query`.
    pub ranking: Option<Ranking>,
    pub using: Option<VectorName>,
    pub lookup_from: Option<LookupFrom>,
    pub filter: Option<Filter>,
    pub options: SearchOptions,
    pub score_threshold: Option<f32>,
    pub limit: usize,
}

/// One level of a query. Whether its parts fit together is checked by the service, after it has looked up the points in
/// the query (docs/protocol.md, "Order of checks").
pub fn level(errors: &mut ValidationErrors, parts: LevelParts) -> Checked<QueryLevel> {
    let LevelParts { prefetch, ranking, using, lookup_from, filter, options, score_threshold, limit } = parts;
    if score_threshold.is_some_and(|threshold| !threshold.is_finite()) {
        return errors.add(ApiError::wrong_input("score_threshold is not a finite number"));
    }
    Ok(QueryLevel {
        prefetch,
        ranking: ranking.unwrap_or(Ranking::ById),
        using: using.unwrap_or_default(),
        lookup_from,
        filter,
        options,
        score_threshold,
        limit,
    })
}

/// Levels of nested prefetches; 0 without any.
pub fn depth_of(prefetch: &[QueryLevel]) -> usize {
    prefetch.iter().map(|level| 1 + depth_of(&level.prefetch)).max().unwrap_or(0)
}

/// The parameters of maximal marginal relevance, at the path `at`.
pub fn mmr(
    errors: &mut ValidationErrors,
    at: At<'_>,
    diversity: Option<f32>,
    candidates_limit: Option<u64>,
) -> Checked<Mmr> {
    let diversity = match diversity {
        None => Ok(MMR_DIVERSITY_DEFAULT),
        Some(diversity) => checks::within(errors, at.field("diversity"), diversity, 0.0, 1.0),
    };
    let candidates_limit = candidates_limit
        .map(|limit| checks::within(errors, at.field("candidates_limit"), limit, 1, MMR_CANDIDATES_MAX))
        .transpose();
    Ok(Mmr { diversity: diversity?, candidates_limit: candidates_limit?.map(checks::count_from_u64) })
}

/// `average_vector` needs a positive example, the other strategies any example.
pub fn recommend(
    errors: &mut ValidationErrors,
    at: At<'_>,
    positive: Vec<Target>,
    negative: Vec<Target>,
    strategy: RecommendStrategy,
) -> Checked<Ranking> {
    match strategy {
        _ if positive.is_empty() && negative.is_empty() => {
            errors.invalid(at, "At least one positive or negative vector or id is required")
        }
        RecommendStrategy::AverageVector if positive.is_empty() => {
            errors.add(ApiError::wrong_input("Positive vectors should not be empty with `average` strategy"))
        }
        _ => Ok(Ranking::Recommend { positive, negative, strategy }),
    }
}

/// Like [`recommend`], with the status and texts of the old endpoint.
pub fn old_recommend(
    errors: &mut ValidationErrors,
    positive: Vec<Target>,
    negative: Vec<Target>,
    strategy: RecommendStrategy,
) -> Checked<Ranking> {
    let needed = match strategy {
        RecommendStrategy::AverageVector if positive.is_empty() => "positive",
        _ if positive.is_empty() && negative.is_empty() => "positive or negative",
        _ => return Ok(Ranking::Recommend { positive, negative, strategy }),
    };
    errors.add(ApiError::bad_request(format_args!("At least one {needed} vector ID required with this strategy")))
}

/// The query `relevance_feedback` at the path `at`.
pub fn relevance_feedback(errors: &mut ValidationErrors, at: At<'_>, feedback: RelevanceFeedback) -> Checked<Ranking> {
    let at_strategy = at.field("strategy");
    let at_naive = at_strategy.field("naive");
    let checks = [
        match feedback.feedback.is_empty() {
            true => errors.invalid(at.field("feedback"), "feedback elements must be non-empty"),
            false => Ok(()),
        },
        checks::at_least(errors, at_naive.field("b"), feedback.b, 0.0).map(drop),
    ];
    checks.into_iter().collect::<Checked<()>>()?;
    let numbers = feedback.feedback.iter().map(|(_, score)| *score).chain([feedback.a, feedback.b, feedback.c]);
    if !{ numbers }.all(f32::is_finite) {
        return errors.add(ApiError::wrong_input("feedback scores and weights must be finite numbers"));
    }
    Ok(Ranking::RelevanceFeedback(feedback))
}

/// Reciprocal rank fusion, at the path `at`.
pub fn rrf(errors: &mut ValidationErrors, at: At<'_>, k: Option<u64>, weights: Option<Vec<f32>>) -> Checked<Fusion> {
    let k = checks::at_least(errors, at.field("k"), k.unwrap_or(RRF_K_DEFAULT), 1)?;
    finite_weights(errors, weights.as_deref())?;
    Ok(Fusion::Rrf { k: checks::count_from_u64(k), weights })
}

/// Distribution-based score fusion, at the path `at`.
pub fn dbsf(errors: &mut ValidationErrors, at: At<'_>, weights: Option<Vec<f32>>) -> Checked<Fusion> {
    finite_weights(errors, weights.as_deref())?;
    let at = at.field("weights");
    checks::each(weights.iter().flatten(), |i, weight| checks::at_least(errors, at.item(i), *weight, 0.0))?;
    Ok(weights.map_or(Fusion::Dbsf, |weights| Fusion::WeightedDbsf { weights }))
}

fn finite_weights(errors: &mut ValidationErrors, weights: Option<&[f32]>) -> Checked<()> {
    match weights.unwrap_or_default().iter().all(|weight| weight.is_finite()) {
        true => Ok(()),
        false => errors.add(ApiError::wrong_input("weights must be finite numbers")),
    }
}

/// A text query.
pub fn text(
    errors: &mut ValidationErrors,
    at: At<'_>,
    query: String,
    k: Option<f32>,
    b: Option<f32>,
) -> Checked<Ranking> {
    if k.is_some_and(f32::is_infinite) {
        return errors.add(ApiError::wrong_input("k is not a finite number"));
    }
    let k = checks::at_least(errors, at.field("k"), k.unwrap_or(TEXT_K_DEFAULT), 0.0);
    let b = checks::within(errors, at.field("b"), b.unwrap_or(TEXT_B_DEFAULT), 0.0, 1.0);
    Ok(Ranking::Text { query, k: k?, b: b?, is_fuzzy: false })
}

/// An order by the field `key`.
pub fn order_by(
    errors: &mut ValidationErrors,
    key: &str,
    is_descending: bool,
    start_from: Option<StartFrom>,
) -> Checked<OrderBy> {
    let direction = if is_descending { Direction::Desc } else { Direction::Asc };
    Ok(OrderBy { key: checks::path(errors, key)?, direction, start_from })
}

/// `$score`, `$score[2]`, or a path.
pub fn variable(errors: &mut ValidationErrors, text: &str) -> Checked<Variable> {
    let Some(index) = text.strip_prefix("$score") else { return checks::path(errors, text).map(Variable::Payload) };
    if index.is_empty() {
        return Ok(Variable::Score(0));
    }
    let digits = index.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_number = digits.is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()));
    match digits.filter(|_| is_number).and_then(|digits| digits.parse().ok()) {
        Some(number) => Ok(Variable::Score(number)),
        None => errors.add(ApiError::bad_request(format_args!("Invalid score pattern: {text}"))),
    }
}

/// A decay function of a formula.
pub fn decay(
    errors: &mut ValidationErrors,
    kind: Decay,
    x: Expression,
    target: Option<Expression>,
    (scale, midpoint): (Option<f64>, Option<f64>),
) -> Checked<Expression> {
    let scale = scale.unwrap_or(DECAY_SCALE_DEFAULT);
    let midpoint = midpoint.unwrap_or(DECAY_MIDPOINT_DEFAULT);
    // NaN fails these comparisons.
    let is_right = match kind {
        Decay::Linear => (0.0..=1.0).contains(&midpoint),
        Decay::Exponential | Decay::Gaussian => midpoint > 0.0 && midpoint < 1.0,
    };
    if !is_right {
        let (name, range) = match kind {
            Decay::Linear => ("Linear decay", "[0.0, 1.0]"),
            Decay::Exponential | Decay::Gaussian => ("Decay", "(0.0, 1.0)"),
        };
        let text = format!("{name} midpoint should be in the range {range}, got {midpoint}");
        return errors.add(ApiError::bad_request(text));
    }
    if scale <= 0.0 || !scale.is_finite() {
        return errors.add(ApiError::bad_request(format_args!("Scale must be non-zero positive, got {scale}")));
    }
    let (x, target) = (Box::new(x), target.map(Box::new));
    Ok(Expression::Decay { kind, x, target, scale, midpoint })
}

/// The operands of `max` or `min`: at least one.
pub fn operands(errors: &mut ValidationErrors, name: &str, operands: Vec<Expression>) -> Checked<Vec<Expression>> {
    match operands.is_empty() {
        true => errors.add(ApiError::bad_request(format_args!("`{name}` needs at least one operand"))),
        false => Ok(operands),
    }
}

/// The `oversampling` of a search: at least 1.
pub fn oversampling(errors: &mut ValidationErrors, at: At<'_>, value: Option<f64>) -> Checked<Option<f64>> {
    value.map(|value| checks::at_least(errors, at.field("oversampling"), value, 1.0)).transpose()
}

/// The `max_sparse_dims` of the `params` at the path `at`: at least 1, and not for an exact search.
pub fn max_sparse_dims(
    errors: &mut ValidationErrors,
    at: At<'_>,
    value: Option<u64>,
    exact: Option<bool>,
) -> Checked<Option<usize>> {
    let at = at.field("max_sparse_dims");
    match value {
        None => Ok(None),
        Some(_) if exact == Some(true) => errors.invalid(at, "cannot be used together with `exact`"),
        Some(count) => checks::limit(errors, at, count).map(Some),
    }
}

/// Fails unless the request has the memory to convert and encode a matrix. A list of pairs repeats two IDs in each cell.
pub(crate) fn check_room_for_matrix(matrix: &Matrix, is_list_of_pairs: bool) -> Result<(), ApiError> {
    const CELL_BYTES: usize = 80;
    let id_bytes = |id: &PointId| if is_list_of_pairs { 2 * id.to_string().len() } else { 0 };
    let rows = matrix.ids.iter().zip(&matrix.rows).map(|(id, row)| row.len() * (CELL_BYTES + id_bytes(id)));
    Ok(quiver_meter::check_room_for(rows.sum::<usize>() as u64)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal<T: std::fmt::Debug>(convert: impl FnOnce(&mut ValidationErrors) -> Checked<T>) -> String {
        checks::checked("JSON body", convert).unwrap_err().text
    }

    fn accepted<T>(convert: impl FnOnce(&mut ValidationErrors) -> Checked<T>) -> T {
        checks::checked("JSON body", convert).unwrap()
    }

    #[test]
    fn variables_of_formulas_are_parsed() {
        let read = |text: &str| accepted(|errors| variable(errors, text));
        assert_eq!(read("$score"), Variable::Score(0));
        assert_eq!(read("$score[12]"), Variable::Score(12));
        assert_eq!(read("a.b"), Variable::Payload("a.b".parse().unwrap()));
        for wrong in ["$score[", "$score[]", "$score[-1]", "$score[1]x", "$scores", "$score[ 1]", "$score[+1]"] {
            let text = refusal(|errors| variable(errors, wrong));
            assert_eq!(text, format!("Bad request: Invalid score pattern: {wrong}"));
        }
    }

    #[test]
    fn decay_parameters_out_of_range_are_refused() {
        let made = |kind, scale, midpoint| {
            move |errors: &mut ValidationErrors| decay(errors, kind, Expression::Constant(0.0), None, (scale, midpoint))
        };
        accepted(made(Decay::Linear, None, Some(0.0)));
        accepted(made(Decay::Linear, None, Some(1.0)));
        accepted(made(Decay::Gaussian, Some(2.0), None));
        for wrong in [
            made(Decay::Linear, None, Some(1.5)),
            made(Decay::Linear, None, Some(f64::NAN)),
            made(Decay::Exponential, None, Some(0.0)),
            made(Decay::Gaussian, None, Some(1.0)),
            made(Decay::Gaussian, Some(0.0), None),
            made(Decay::Gaussian, Some(-1.0), None),
        ] {
            assert!(refusal(wrong).starts_with("Bad request: "));
        }
    }

    #[test]
    fn query_parameters_out_of_range_are_refused() {
        let at = At::Root;
        let example = || vec![Target::Point(quiver_model::PointId::Num(1))];
        assert_eq!(
            refusal(|errors| recommend(errors, at, vec![], example(), RecommendStrategy::AverageVector)),
            "Wrong input: Positive vectors should not be empty with `average` strategy"
        );
        for (strategy, needed) in [
            (RecommendStrategy::AverageVector, "positive"),
            (RecommendStrategy::BestScore, "positive or negative"),
            (RecommendStrategy::SumScores, "positive or negative"),
        ] {
            let text = refusal(|errors| recommend(errors, at, vec![], vec![], strategy));
            assert!(
                text.starts_with("Validation error") && text.contains("At least one positive or negative"),
                "{text}"
            );
            assert_eq!(
                refusal(|errors| old_recommend(errors, vec![], vec![], strategy)),
                format!("Bad request: At least one {needed} vector ID required with this strategy")
            );
        }
        assert!(refusal(|errors| rrf(errors, at, Some(0), None)).contains("k: value 0 invalid, must be 1 or larger"));
        assert_eq!(accepted(|errors| rrf(errors, at, None, None)), Fusion::Rrf { k: 2, weights: None });
        let bm25 = |k| move |errors: &mut ValidationErrors| text(errors, At::Root, "fox".to_owned(), Some(k), None);
        assert!(refusal(bm25(f32::NAN)).contains("k: value NaN invalid, must be 0.0 or larger"));
        assert_eq!(refusal(bm25(f32::INFINITY)), "Wrong input: k is not a finite number");
        assert!(refusal(|errors| mmr(errors, at, Some(1.5), None)).contains("diversity: value 1.5 invalid"));
        assert!(refusal(|errors| mmr(errors, at, None, Some(16_385))).contains("candidates_limit"));
        let feedback = |b, feedback| RelevanceFeedback {
            target: Target::Point(quiver_model::PointId::Num(1)),
            feedback,
            a: 1.0,
            b,
            c: -1.0,
        };
        assert!(refusal(|errors| relevance_feedback(errors, at, feedback(1.0, vec![]))).contains("must be non-empty"));
        let one = vec![(Target::Point(quiver_model::PointId::Num(2)), 0.5)];
        let away = RelevanceFeedback { a: -1.0, ..feedback(1.0, one.clone()) };
        assert_eq!(accepted(|errors| relevance_feedback(errors, at, away.clone())), Ranking::RelevanceFeedback(away));
        let text = refusal(|errors| relevance_feedback(errors, at, feedback(-1.0, one.clone())));
        assert!(text.contains("strategy.naive.b: value -1.0 invalid, must be 0.0 or larger"), "{text}");
    }
}
