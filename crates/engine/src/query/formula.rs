//! Evaluates formulas, one candidate at a time (docs/protocol.md, "Formulas"). Pure.

use std::collections::{BTreeSet, HashMap};

use quiver_model::datetime::Timestamp;
use quiver_model::formula::{Decay, Expression, Formula, Variable};
use quiver_model::geo::GeoPoint;
use quiver_model::{Condition, Path, Payload};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A decay's target when none is given.
const DECAY_TARGET_DEFAULT: f64 = 0.0;
/// A score that is missing and has no default.
const SCORE_DEFAULT: f64 = 0.0;

/// The shown scores of a point, by the numbers of the prefetches that have found it, ascending. A thousand others may not have.
/// Nodes send each other an entry for every prefetch up to the last of these, `None` where it has no score.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<Option<f32>>", into = "Vec<Option<f32>>")]
pub struct PrefetchScores(Vec<(usize, f32)>);

impl PrefetchScores {
    /// Adds the score in a prefetch whose number is not below the others. If the point is there already, the last score counts.
    pub(super) fn add(&mut self, number: usize, score: f32) {
        match self.0.last_mut() {
            Some((last, known)) if *last == number => *known = score,
            _ => self.0.push((number, score)),
        }
    }

    fn get(&self, number: usize) -> Option<f32> {
        let at = self.0.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        self.0.get(at).map(|(_, score)| *score)
    }
}

impl From<Vec<Option<f32>>> for PrefetchScores {
    fn from(scores: Vec<Option<f32>>) -> PrefetchScores {
        PrefetchScores(scores.into_iter().enumerate().filter_map(|(number, score)| Some((number, score?))).collect())
    }
}

impl From<PrefetchScores> for Vec<Option<f32>> {
    fn from(scores: PrefetchScores) -> Vec<Option<f32>> {
        let count = scores.0.last().map_or(0, |(last, _)| last + 1);
        (0..count).map(|number| scores.get(number)).collect()
    }
}

/// The point that a formula is evaluated for.
pub struct Candidate<'a> {
    pub scores: &'a PrefetchScores,
    pub payload: &'a Payload,
    /// Whether a condition holds for the point.
    pub holds: &'a dyn Fn(&Condition) -> bool,
}

/// Why a formula has no value for a candidate.
#[derive(Clone, Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
pub enum FormulaError {
    /// Neither the payload nor the defaults have it.
    #[error("No value found for {variable} in the payload nor the formula defaults")]
    Missing { variable: String },
    #[error(
        "Expected number value for {variable} in the payload and/or in the formula defaults. \
         Error: Value is not a number"
    )]
    NotANumber { variable: String },
    #[error("Expected geo point for {variable} in the payload and/or in the formula defaults.")]
    NotAPlace { variable: String },
    #[error("Expected datetime for {variable} in the payload and/or in the formula defaults.")]
    NotADatetime { variable: String },
    /// A division by zero, a root of a negative number, an overflow.
    #[error("The expression {expression} produced a non-finite number")]
    NotFinite { expression: String },
}

/// A formula that is prepared to be evaluated for many candidates.
pub struct CompiledFormula<'a> {
    expression: &'a Expression,
    defaults: HashMap<&'a Variable, &'a Value>,
}

impl<'a> CompiledFormula<'a> {
    pub fn new(formula: &'a Formula) -> CompiledFormula<'a> {
        // The last of several defaults for one variable counts.
        let defaults = formula.defaults.iter().map(|(variable, value)| (variable, value)).collect();
        CompiledFormula { expression: &formula.expression, defaults }
    }

    /// The formula's value for `candidate`, as a score.
    pub fn evaluate(&self, candidate: &Candidate<'_>) -> Result<f32, FormulaError> {
        let value = Evaluation { defaults: &self.defaults, candidate }.value(self.expression)?;
        let score = value as f32;
        finite(f64::from(score), || format!("{value} as f32 = {score}")).map(|_| score)
    }
}

/// Returns the top-level keys of the payload that the expression reads outside of its conditions.
pub fn payload_keys(expression: &Expression) -> BTreeSet<&str> {
    match expression {
        Expression::Variable(Variable::Payload(path))
        | Expression::GeoDistance { to: path, .. }
        | Expression::DatetimeKey(path) => [path.first.as_str()].into(),
        _ => expression.operands().into_iter().flat_map(payload_keys).collect(),
    }
}

struct Evaluation<'a> {
    defaults: &'a HashMap<&'a Variable, &'a Value>,
    candidate: &'a Candidate<'a>,
}

impl Evaluation<'_> {
    fn value(&self, expression: &Expression) -> Result<f64, FormulaError> {
        match expression {
            Expression::Constant(value) => Ok(*value),
            Expression::Variable(Variable::Score(number)) => self.score(*number),
            Expression::Variable(Variable::Payload(path)) => {
                self.payload_value(path, Value::as_f64, |variable| FormulaError::NotANumber { variable })
            }
            Expression::Condition(condition) => Ok(if (self.candidate.holds)(condition) { 1.0 } else { 0.0 }),
            Expression::Mult(operands) => {
                let mut product = 1.0;
                for operand in operands {
                    let factor = self.value(operand)?;
                    if factor == 0.0 {
                        return Ok(0.0);
                    }
                    product *= factor;
                }
                Ok(product)
            }
            Expression::Sum(operands) => {
                let mut sum = 0.0;
                for operand in operands {
                    sum += self.value(operand)?;
                }
                Ok(sum)
            }
            Expression::Max(operands) => self.fold(operands, f64::NEG_INFINITY, f64::max),
            Expression::Min(operands) => self.fold(operands, f64::INFINITY, f64::min),
            Expression::Neg(operand) => Ok(-self.value(operand)?),
            Expression::Abs(operand) => Ok(self.value(operand)?.abs()),
            Expression::Div { left, right, by_zero_default } => self.quotient(left, right, *by_zero_default),
            Expression::Sqrt(operand) => self.apply(operand, f64::sqrt, "√"),
            Expression::Pow { base, exponent } => {
                let (base, exponent) = (self.value(base)?, self.value(exponent)?);
                finite(base.powf(exponent), || format!("{base}^{exponent}"))
            }
            Expression::Exp(operand) => self.apply(operand, f64::exp, "exp"),
            Expression::Log10(operand) => self.apply(operand, f64::log10, "log10"),
            Expression::Ln(operand) => self.apply(operand, f64::ln, "ln"),
            Expression::Acosh(operand) => self.apply(operand, f64::acosh, "acosh"),
            Expression::GeoDistance { origin, to } => self.distance_to_nearest(origin, to),
            Expression::Datetime(instant) => Ok(seconds(*instant)),
            Expression::DatetimeKey(path) => {
                let instant = |value: &Value| value.as_str().and_then(Timestamp::parse);
                self.payload_value(path, instant, |variable| FormulaError::NotADatetime { variable }).map(seconds)
            }
            Expression::Decay { kind, x, target, scale, midpoint } => {
                let x = self.value(x)?;
                let target = target.as_deref().map_or(Ok(DECAY_TARGET_DEFAULT), |target| self.value(target))?;
                Ok(decay(*kind, x - target, *scale, *midpoint))
            }
        }
    }

    fn fold(&self, operands: &[Expression], start: f64, pick: fn(f64, f64) -> f64) -> Result<f64, FormulaError> {
        operands.iter().try_fold(start, |best, operand| Ok(pick(best, self.value(operand)?)))
    }

    fn apply(&self, operand: &Expression, function: fn(f64) -> f64, name: &str) -> Result<f64, FormulaError> {
        let value = self.value(operand)?;
        finite(function(value), || format!("{name}({value})"))
    }

    fn quotient(&self, left: &Expression, right: &Expression, by_zero: Option<f64>) -> Result<f64, FormulaError> {
        let left = self.value(left)?;
        if left == 0.0 {
            return Ok(left);
        }
        let right = self.value(right)?;
        match by_zero {
            Some(value) if right == 0.0 => Ok(value),
            _ => finite(left / right, || format!("{left}/{right}")),
        }
    }

    fn score(&self, number: usize) -> Result<f64, FormulaError> {
        if let Some(score) = self.candidate.scores.get(number) {
            return Ok(f64::from(score));
        }
        match self.defaults.get(&Variable::Score(number)) {
            None => Ok(SCORE_DEFAULT),
            Some(default) => {
                default.as_f64().ok_or_else(|| FormulaError::NotANumber { variable: format!("$score[{number}]") })
            }
        }
    }

    /// The distance to the nearest of the places at `path`. If there is none, to that of the default.
    fn distance_to_nearest(&self, origin: &GeoPoint, path: &Path) -> Result<f64, FormulaError> {
        let distances = |value: &Value| {
            elements(value).iter().filter_map(place).map(|place| origin.distance_m(&place)).reduce(f64::min)
        };
        let mut nearest = None;
        path.any(&self.candidate.payload.0, &mut |value| {
            nearest = nearest.into_iter().chain(distances(value)).reduce(f64::min);
            false
        });
        if let Some(nearest) = nearest {
            return Ok(nearest);
        }
        let first = self.payload_value(path, place, |variable| FormulaError::NotAPlace { variable })?;
        let default = self.defaults.get(&Variable::Payload(path.clone()));
        Ok(default.and_then(|default| distances(default)).unwrap_or_else(|| origin.distance_m(&first)))
    }

    /// The first value at `path`, or element of a list there, that `read` accepts. If there are only nulls, the default.
    fn payload_value<T>(
        &self,
        path: &Path,
        read: impl Fn(&Value) -> Option<T>,
        unfit: fn(String) -> FormulaError,
    ) -> Result<T, FormulaError> {
        let mut found = None;
        path.any(&self.candidate.payload.0, &mut |value| {
            found = found.take().into_iter().chain(first(value, &read)).reduce(Option::or);
            matches!(found, Some(Some(_)))
        });
        let found = found.or_else(|| first(self.defaults.get(&Variable::Payload(path.clone()))?, &read));
        match found {
            Some(Some(value)) => Ok(value),
            Some(None) => Err(unfit(path.to_string())),
            None => Err(FormulaError::Missing { variable: path.to_string() }),
        }
    }
}

/// The value, or the first element of a list, that `read` accepts; `Some(None)`: it accepts none. `None`: there are only nulls.
fn first<T>(value: &Value, read: impl Fn(&Value) -> Option<T>) -> Option<Option<T>> {
    elements(value).iter().filter(|element| !element.is_null()).map(read).reduce(Option::or)
}

/// The elements of a list, or the value itself.
fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn finite(value: f64, expression: impl FnOnce() -> String) -> Result<f64, FormulaError> {
    if value.is_finite() { Ok(value) } else { Err(FormulaError::NotFinite { expression: expression() }) }
}

fn place(value: &Value) -> Option<GeoPoint> {
    GeoPoint::new(value.get("lon")?.as_f64()?, value.get("lat")?.as_f64()?).ok()
}

/// Since the epoch, with a fraction.
fn seconds(instant: Timestamp) -> f64 {
    instant.0 as f64 / 1_000_000.0
}

/// 1 at the target, `midpoint` at a distance of `scale` from it.
fn decay(kind: Decay, distance: f64, scale: f64, midpoint: f64) -> f64 {
    match kind {
        Decay::Linear => (1.0 - (1.0 - midpoint) / scale * distance.abs()).max(0.0),
        Decay::Exponential => (midpoint.ln() / scale * distance.abs()).exp(),
        Decay::Gaussian => (midpoint.ln() / (scale * scale) * distance * distance).exp(),
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::filter::{FieldCondition, Match, Predicate};
    use serde_json::json;

    use super::*;

    fn path(text: &str) -> Path {
        text.parse().unwrap()
    }

    fn key(text: &str) -> Expression {
        Expression::Variable(Variable::Payload(path(text)))
    }

    fn boxed(value: f64) -> Box<Expression> {
        Box::new(Expression::Constant(value))
    }

    fn of(expression: Expression, defaults: &[(Variable, Value)]) -> Result<f32, FormulaError> {
        let payload = json!({
            "n": 4, "half": 0.5, "one": [7], "none": [], "many": [null, "x", 3, 2], "text": "x", "flag": true,
            "null": null, "nulls": [null], "texts": ["x", "y"], "objects": [{"n": "x"}, {"n": [5, 6]}],
            "at": {"lon": 13.0, "lat": 52.0}, "when": "1970-01-01T00:00:01.5Z", "days": ["soon", "1970-01-01", "1970-01-02"],
        });
        let payload = Payload(payload.as_object().unwrap().clone());
        let holds = |condition: &Condition| matches!(condition, Condition::HasId(ids) if ids.is_empty());
        let scores = PrefetchScores(vec![(0, 2.0)]);
        let candidate = Candidate { scores: &scores, payload: &payload, holds: &holds };
        CompiledFormula::new(&Formula { expression, defaults: defaults.to_vec() }).evaluate(&candidate)
    }

    fn value(expression: Expression) -> f32 {
        of(expression, &[]).unwrap()
    }

    fn text_of_error(expression: Expression) -> String {
        of(expression, &[]).unwrap_err().to_string()
    }

    #[test]
    fn variables_and_their_defaults() {
        let score = |number| Expression::Variable(Variable::Score(number));
        assert_eq!(value(score(0)), 2.0);
        assert_eq!(value(score(1)), 0.0);
        assert_eq!(value(score(9)), 0.0);
        assert_eq!(of(score(1), &[(Variable::Score(1), json!(0.25))]), Ok(0.25));
        assert_eq!(of(score(0), &[(Variable::Score(0), json!(0.25))]), Ok(2.0));
        assert!(matches!(of(score(1), &[(Variable::Score(1), json!("x"))]), Err(FormulaError::NotANumber { .. })));
        assert_eq!(value(key("n")), 4.0);
        assert_eq!(value(key("one")), 7.0);
        assert_eq!(value(key("many[3]")), 2.0);
        assert_eq!(text_of_error(key("absent")), "No value found for absent in the payload nor the formula defaults");
        for missing in ["none", "null", "nulls", "absent"] {
            let or = |default| of(key(missing), &[(Variable::Payload(path(missing)), default)]);
            assert!(matches!(of(key(missing), &[]), Err(FormulaError::Missing { .. })));
            assert!(matches!(or(json!(null)), Err(FormulaError::Missing { .. })));
            assert!(matches!(or(json!("x")), Err(FormulaError::NotANumber { .. })));
            assert_eq!((or(json!(3)), or(json!(["x", 4, 5]))), (Ok(3.0), Ok(4.0)));
        }
        assert_eq!((value(key("many")), value(key("many[]")), value(key("objects[].n"))), (3.0, 3.0, 5.0));
        assert_eq!(value(Expression::DatetimeKey(path("days"))), 0.0);
        for not_a_number in ["texts", "text", "flag", "at"] {
            assert_eq!(
                text_of_error(key(not_a_number)),
                format!(
                    "Expected number value for {not_a_number} in the payload and/or in the formula defaults. \
                     Error: Value is not a number"
                )
            );
        }
    }

    #[test]
    fn scores_are_kept_of_the_prefetches_that_have_found_the_point() {
        let mut scores = PrefetchScores::default();
        for (number, score) in [(1, 5.0), (1, 2.0), (900, 4.0)] {
            scores.add(number, score);
        }
        assert_eq!(scores.0, [(1, 2.0), (900, 4.0)]);
        // Nodes of the first version have an entry for every prefetch.
        let mut all: Vec<Option<f32>> = vec![None; 1_000];
        (all[1], all[900]) = (Some(2.0), Some(4.0));
        let sent = postcard::to_vec(&scores).unwrap();
        assert_eq!(postcard::from_bytes::<Vec<Option<f32>>>(&sent).unwrap(), all[..901]);
        assert_eq!(postcard::from_bytes::<PrefetchScores>(&postcard::to_vec(&all).unwrap()).unwrap(), scores);
    }

    /// It would take minutes to look through them for each candidate.
    #[test]
    fn a_formula_may_have_very_many_defaults() {
        let defaults = (0..100_000).map(|number| (Variable::Score(number), json!(number))).collect();
        let formula = Formula { expression: Expression::Variable(Variable::Score(7)), defaults };
        let compiled = CompiledFormula::new(&formula);
        let candidate =
            Candidate { scores: &PrefetchScores::default(), payload: &Payload::default(), holds: &|_| false };
        assert!((0..100_000).all(|_| compiled.evaluate(&candidate) == Ok(7.0)));
    }

    #[test]
    fn arithmetic() {
        assert_eq!(value(Expression::Sum(vec![key("n"), key("half")])), 4.5);
        assert_eq!(value(Expression::Mult(vec![key("n"), key("half")])), 2.0);
        // Operands after the first zero are not evaluated.
        assert_eq!(value(Expression::Mult(vec![Expression::Constant(0.0), key("absent")])), 0.0);
        assert_eq!(value(Expression::Max(vec![key("n"), key("half")])), 4.0);
        assert_eq!(value(Expression::Min(vec![key("n"), key("half")])), 0.5);
        assert_eq!(value(Expression::Neg(Box::new(key("n")))), -4.0);
        assert_eq!(value(Expression::Abs(boxed(-3.0))), 3.0);
        assert_eq!(value(Expression::Sqrt(Box::new(key("n")))), 2.0);
        assert_eq!(value(Expression::Pow { base: boxed(2.0), exponent: boxed(3.0) }), 8.0);
        assert_eq!(value(Expression::Exp(boxed(0.0))), 1.0);
        assert_eq!(value(Expression::Log10(boxed(1000.0))), 3.0);
        assert_eq!(value(Expression::Ln(boxed(1.0))), 0.0);
        assert_eq!(value(Expression::Acosh(boxed(1.0))), 0.0);
        assert_eq!(value(Expression::Condition(Box::new(Condition::HasId([].into())))), 1.0);
        let other = FieldCondition { key: path("n"), predicates: vec![Predicate::Match(Match::Integer(1))] };
        assert_eq!(value(Expression::Condition(Box::new(Condition::Field(other)))), 0.0);
    }

    #[test]
    fn division_by_zero_has_a_default() {
        let div = |left: Box<Expression>, right: Box<Expression>, by_zero_default| Expression::Div {
            left,
            right,
            by_zero_default,
        };
        assert_eq!(value(div(boxed(3.0), boxed(2.0), None)), 1.5);
        assert_eq!(value(div(boxed(0.0), Box::new(key("absent")), None)), 0.0);
        assert_eq!(value(div(boxed(3.0), boxed(0.0), Some(9.0))), 9.0);
        assert_eq!(text_of_error(div(boxed(3.0), boxed(0.0), None)), "The expression 3/0 produced a non-finite number");
    }

    #[test]
    fn results_that_are_not_finite_are_errors() {
        for expression in [
            Expression::Sqrt(boxed(-1.0)),
            Expression::Ln(boxed(0.0)),
            Expression::Log10(boxed(-1.0)),
            Expression::Exp(boxed(1e6)),
            // Finite in f64, not as a score.
            Expression::Constant(1e300),
            Expression::Sum(vec![Expression::Constant(f64::MAX), Expression::Constant(f64::MAX)]),
            Expression::Mult(vec![Expression::Constant(f64::MAX), Expression::Constant(2.0)]),
            Expression::Acosh(boxed(0.5)),
            Expression::Pow { base: boxed(-8.0), exponent: boxed(0.5) },
        ] {
            assert!(matches!(of(expression.clone(), &[]), Err(FormulaError::NotFinite { .. })), "{expression:?}");
        }
    }

    #[test]
    fn geo_distances_and_datetimes() {
        let origin = GeoPoint::new(13.0, 52.0).unwrap();
        assert_eq!(value(Expression::GeoDistance { origin, to: path("at") }), 0.0);
        let far = value(Expression::GeoDistance { origin: GeoPoint::new(13.0, 53.0).unwrap(), to: path("at") });
        assert!((far - 111_195.0).abs() < 5.0, "{far}");
        let no_place = of(Expression::GeoDistance { origin, to: path("n") }, &[]);
        assert_eq!(no_place, Err(FormulaError::NotAPlace { variable: "n".to_owned() }));
        let no_time = of(Expression::DatetimeKey(path("text")), &[]);
        assert_eq!(no_time, Err(FormulaError::NotADatetime { variable: "text".to_owned() }));
        let default = [(Variable::Payload(path("absent")), json!({"lon": 13.0, "lat": 52.0}))];
        assert_eq!(of(Expression::GeoDistance { origin, to: path("absent") }, &default), Ok(0.0));
        let default = [(Variable::Payload(path("absent")), json!("1970-01-01"))];
        assert_eq!(of(Expression::DatetimeKey(path("absent")), &default), Ok(0.0));
        assert_eq!(value(Expression::DatetimeKey(path("when"))), 1.5);
        assert_eq!(value(Expression::Datetime(Timestamp::parse("1970-01-02T00:00:00Z").unwrap())), 86_400.0);
    }

    #[test]
    fn decays_are_one_at_the_target_and_the_midpoint_at_the_scale() {
        let decay = |kind, x, target: Option<f64>| {
            value(Expression::Decay { kind, x: boxed(x), target: target.map(boxed), scale: 2.0, midpoint: 0.25 })
        };
        for kind in [Decay::Linear, Decay::Exponential, Decay::Gaussian] {
            assert_eq!(decay(kind, 0.0, None), 1.0, "{kind:?}");
            assert_eq!(decay(kind, 5.0, Some(5.0)), 1.0, "{kind:?}");
            for x in [3.0, 7.0] {
                assert!((decay(kind, x, Some(5.0)) - 0.25).abs() < 1e-6, "{kind:?}");
            }
        }
        assert_eq!(decay(Decay::Linear, 100.0, None), 0.0);
        assert!((decay(Decay::Exponential, 4.0, None) - 0.0625).abs() < 1e-6);
        assert!((decay(Decay::Gaussian, 4.0, None) - 0.003_906_25).abs() < 1e-6);
    }
}
