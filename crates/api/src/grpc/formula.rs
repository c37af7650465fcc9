//! Conversion of formulas (docs/protocol.md, "Formulas").

use quiver_model::formula::{Decay, Expression, Formula};

use super::filter::{condition_from_wire, geo_point};
use super::pb;
use super::point::required;
use super::value::value_from_wire;
use crate::checks::{self, At, Checked, ValidationErrors, each};
use crate::levels;
use crate::status::ApiError;

/// The `formula` of a query.
pub(super) fn formula(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Formula) -> Checked<Formula> {
    let given = required(errors, at.field("expression"), wire.expression)?;
    let expression = expression(errors, at.field("expression"), given);
    let defaults =
        each(wire.defaults, |_, (name, value)| Ok((levels::variable(errors, &name)?, value_from_wire(errors, value)?)));
    Ok(Formula { expression: expression?, defaults: defaults? })
}

/// The recursion is bounded by the decoder's depth limit.
fn expression(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Expression) -> Checked<Expression> {
    use pb::expression::Variant as E;
    let mut boxed = |wire: Option<Box<pb::Expression>>| -> Checked<Box<Expression>> {
        let wire = required(errors, at, wire)?;
        expression(errors, at, *wire).map(Box::new)
    };
    Ok(match wire.variant {
        Some(E::Constant(value)) => Expression::Constant(f64::from(value)),
        Some(E::Variable(name)) => Expression::Variable(levels::variable(errors, &name)?),
        Some(E::Condition(wire)) => Expression::Condition(Box::new(condition_from_wire(errors, at, wire)?)),
        Some(E::GeoDistance(wire)) => {
            let origin = geo_point(errors, at.field("origin"), wire.origin)?;
            Expression::GeoDistance { origin, to: checks::path(errors, &wire.to)? }
        }
        Some(E::Datetime(text)) => Expression::Datetime(checks::datetime(errors, &text)?),
        Some(E::DatetimeKey(key)) => Expression::DatetimeKey(checks::path(errors, &key)?),
        Some(E::Mult(wire)) => Expression::Mult(expressions(errors, at.field("mult"), wire.mult)?),
        Some(E::Sum(wire)) => Expression::Sum(expressions(errors, at.field("sum"), wire.sum)?),
        Some(E::Max(wire)) => {
            let operands = expressions(errors, at.field("max"), wire.max)?;
            Expression::Max(levels::operands(errors, "max", operands)?)
        }
        Some(E::Min(wire)) => {
            let operands = expressions(errors, at.field("min"), wire.min)?;
            Expression::Min(levels::operands(errors, "min", operands)?)
        }
        Some(E::Div(wire)) => {
            let by_zero_default = wire.by_zero_default.map(f64::from);
            Expression::Div { left: boxed(wire.left)?, right: boxed(wire.right)?, by_zero_default }
        }
        Some(E::Pow(wire)) => Expression::Pow { base: boxed(wire.base)?, exponent: boxed(wire.exponent)? },
        Some(E::Neg(wire)) => Expression::Neg(boxed(Some(wire))?),
        Some(E::Abs(wire)) => Expression::Abs(boxed(Some(wire))?),
        Some(E::Sqrt(wire)) => Expression::Sqrt(boxed(Some(wire))?),
        Some(E::Exp(wire)) => Expression::Exp(boxed(Some(wire))?),
        Some(E::Log10(wire)) => Expression::Log10(boxed(Some(wire))?),
        Some(E::Ln(wire)) => Expression::Ln(boxed(Some(wire))?),
        Some(E::Acosh(wire)) => Expression::Acosh(boxed(Some(wire))?),
        Some(E::LinDecay(wire)) => decay(errors, at.field("lin_decay"), Decay::Linear, *wire)?,
        Some(E::ExpDecay(wire)) => decay(errors, at.field("exp_decay"), Decay::Exponential, *wire)?,
        Some(E::GaussDecay(wire)) => decay(errors, at.field("gauss_decay"), Decay::Gaussian, *wire)?,
        None => return errors.add(ApiError::wrong_input(format_args!("`{at}` holds no expression"))),
    })
}

fn expressions(errors: &mut ValidationErrors, at: At<'_>, wire: Vec<pb::Expression>) -> Checked<Vec<Expression>> {
    each(wire, |i, operand| expression(errors, at.item(i), operand))
}

fn decay(
    errors: &mut ValidationErrors,
    at: At<'_>,
    kind: Decay,
    wire: pb::DecayParamsExpression,
) -> Checked<Expression> {
    let x = required(errors, at.field("x"), wire.x)?;
    let x = expression(errors, at.field("x"), *x);
    let target = wire.target.map(|target| expression(errors, at.field("target"), *target)).transpose();
    levels::decay(errors, kind, x?, target?, (wire.scale.map(f64::from), wire.midpoint.map(f64::from)))
}
