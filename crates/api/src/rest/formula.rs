//! Parsing of formulas (docs/protocol.md, "Formulas"). An expression is a number, a variable's name, a condition, or an
//! object with one operation.

use quiver_model::formula::{Decay, Expression, Formula};
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::filter::{self, ConditionBody};
use super::schemas::{any_of, closed, list, nullable, object, object_with, schema};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::levels;

/// Levels of nested operations. Evaluation recurses once per level.
const DEPTH_MAX: usize = 64;

/// The schema of an expression.
pub(super) struct Shape;

schema!(Shape, "Expression", schemas => any_of([
    json_schema!({ "type": "number", "format": "double" }),
    json_schema!({ "type": "string", "description": "A payload's path, `$score`, or `$score[i]`." }),
    schemas.subschema_for::<ConditionBody>(),
    many_schema(schemas, "mult"),
    many_schema(schemas, "sum"),
    many_schema(schemas, "max"),
    many_schema(schemas, "min"),
    one_schema(schemas, "neg"),
    one_schema(schemas, "abs"),
    one_schema(schemas, "sqrt"),
    one_schema(schemas, "exp"),
    one_schema(schemas, "log10"),
    one_schema(schemas, "ln"),
    one_schema(schemas, "acosh"),
    closed(object([("div", object_with(
        [("left", schemas.subschema_for::<Shape>()), ("right", schemas.subschema_for::<Shape>())],
        [("by_zero_default", schemas.subschema_for::<Option<f64>>())],
    ))])),
    closed(object([("pow", object([
        ("base", schemas.subschema_for::<Shape>()),
        ("exponent", schemas.subschema_for::<Shape>()),
    ]))])),
    closed(object([("geo_distance", object([
        ("origin", object([("lon", schemas.subschema_for::<f64>()), ("lat", schemas.subschema_for::<f64>())])),
        ("to", schemas.subschema_for::<String>()),
    ]))])),
    closed(object([("datetime", json_schema!({ "type": "string", "format": "date-time" }))])),
    closed(object([("datetime_key", schemas.subschema_for::<String>())])),
    decay_schema(schemas, "lin_decay"),
    decay_schema(schemas, "exp_decay"),
    decay_schema(schemas, "gauss_decay"),
]));

fn one_schema(schemas: &mut SchemaGenerator, name: &str) -> Schema {
    closed(object([(name, schemas.subschema_for::<Shape>())]))
}

fn many_schema(schemas: &mut SchemaGenerator, name: &str) -> Schema {
    closed(object([(name, list(schemas.subschema_for::<Shape>()))]))
}

fn decay_schema(schemas: &mut SchemaGenerator, name: &str) -> Schema {
    let number = schemas.subschema_for::<Option<f64>>();
    closed(object([(
        name,
        object_with(
            [("x", schemas.subschema_for::<Shape>())],
            [("target", nullable(schemas.subschema_for::<Shape>())), ("scale", number.clone()), ("midpoint", number)],
        ),
    )]))
}

/// A formula with its defaults.
pub(super) fn formula(
    errors: &mut ValidationErrors,
    at: At<'_>,
    given: Value,
    defaults: Option<Map<String, Value>>,
) -> Checked<Formula> {
    let expression = expression(errors, at, given, 0);
    let defaults =
        checks::each(defaults.unwrap_or_default(), |_, (name, value)| Ok((levels::variable(errors, &name)?, value)));
    Ok(Formula { expression: expression?, defaults: defaults? })
}

fn expression(errors: &mut ValidationErrors, at: At<'_>, given: Value, depth: usize) -> Checked<Expression> {
    if depth > DEPTH_MAX {
        return errors.malformed(format_args!("{at}: an expression may be nested {DEPTH_MAX} levels deep"));
    }
    match given {
        Value::Number(number) => Ok(Expression::Constant(number.as_f64().unwrap_or(f64::NAN))),
        Value::String(name) => levels::variable(errors, &name).map(Expression::Variable),
        Value::Object(members) => operation(errors, at, members, depth + 1),
        _ => errors.malformed(format_args!("{at}: neither a number, a variable, a condition nor an operation")),
    }
}

fn operation(
    errors: &mut ValidationErrors,
    at: At<'_>,
    mut members: Map<String, Value>,
    depth: usize,
) -> Checked<Expression> {
    let names = [
        "mult",
        "sum",
        "max",
        "min",
        "neg",
        "abs",
        "sqrt",
        "exp",
        "log10",
        "ln",
        "acosh",
        "div",
        "pow",
        "geo_distance",
        "datetime",
        "datetime_key",
        "lin_decay",
        "exp_decay",
        "gauss_decay",
    ];
    let Some(name) = names.into_iter().find(|name| members.contains_key(*name)) else {
        let condition = filter::condition(errors, at, Value::Object(members))?;
        return Ok(Expression::Condition(Box::new(condition)));
    };
    if members.len() > 1 {
        return errors.malformed(format_args!("{at}: an expression must have exactly one operation"));
    }
    let mut operand = members.remove(name).unwrap_or_default();
    let at = at.field(name);
    let one = |errors: &mut ValidationErrors, operand| expression(errors, at, operand, depth).map(Box::new);
    Ok(match name {
        "mult" => Expression::Mult(many(errors, at, operand, depth)?),
        "sum" => Expression::Sum(many(errors, at, operand, depth)?),
        "max" => {
            let operands = many(errors, at, operand, depth)?;
            Expression::Max(levels::operands(errors, name, operands)?)
        }
        "min" => {
            let operands = many(errors, at, operand, depth)?;
            Expression::Min(levels::operands(errors, name, operands)?)
        }
        "neg" => Expression::Neg(one(errors, operand)?),
        "abs" => Expression::Abs(one(errors, operand)?),
        "sqrt" => Expression::Sqrt(one(errors, operand)?),
        "exp" => Expression::Exp(one(errors, operand)?),
        "log10" => Expression::Log10(one(errors, operand)?),
        "ln" => Expression::Ln(one(errors, operand)?),
        "acosh" => Expression::Acosh(one(errors, operand)?),
        "div" => {
            #[derive(Deserialize)]
            struct Div {
                left: Value,
                right: Value,
                by_zero_default: Option<f64>,
            }
            let taken = ["left", "right"].map(|name| take(&mut operand, name));
            let Div { left, right, by_zero_default } = read(errors, at, operand)?;
            let [left, right] = or_else(taken, [left, right]);
            Expression::Div { left: one(errors, left)?, right: one(errors, right)?, by_zero_default }
        }
        "pow" => {
            #[derive(Deserialize)]
            struct Pow {
                base: Value,
                exponent: Value,
            }
            let taken = ["base", "exponent"].map(|name| take(&mut operand, name));
            let Pow { base, exponent } = read(errors, at, operand)?;
            let [base, exponent] = or_else(taken, [base, exponent]);
            Expression::Pow { base: one(errors, base)?, exponent: one(errors, exponent)? }
        }
        "geo_distance" => {
            #[derive(Deserialize)]
            struct GeoDistanceBody {
                lon: f64,
                lat: f64,
            }
            #[derive(Deserialize)]
            struct Distance {
                origin: GeoDistanceBody,
                to: String,
            }
            let Distance { origin, to } = read(errors, at, operand)?;
            let origin = checks::geo_point(errors, at.field("origin"), origin.lon, origin.lat)?;
            Expression::GeoDistance { origin, to: checks::path(errors, &to)? }
        }
        "datetime" => {
            let text: String = read(errors, at, operand)?;
            Expression::Datetime(checks::datetime(errors, &text)?)
        }
        "datetime_key" => {
            let key: String = read(errors, at, operand)?;
            Expression::DatetimeKey(checks::path(errors, &key)?)
        }
        kind => {
            #[derive(Deserialize)]
            struct DecayParams {
                x: Value,
                target: Option<Value>,
                scale: Option<f64>,
                midpoint: Option<f64>,
            }
            let taken = ["x", "target"].map(|name| take(&mut operand, name));
            let DecayParams { x, target, scale, midpoint } = read(errors, at, operand)?;
            let [x, target] = or_else(taken, [x, target.unwrap_or_default()]);
            let target = Some(target).filter(|target| !target.is_null());
            let kind = match kind {
                "lin_decay" => Decay::Linear,
                "exp_decay" => Decay::Exponential,
                _ => Decay::Gaussian,
            };
            let x = expression(errors, at.field("x"), x, depth);
            let target = target.map(|target| expression(errors, at.field("target"), target, depth)).transpose();
            levels::decay(errors, kind, x?, target?, (scale, midpoint))?
        }
    })
}

fn many(errors: &mut ValidationErrors, at: At<'_>, operands: Value, depth: usize) -> Checked<Vec<Expression>> {
    let operands = if let Value::Array(operands) = operands { operands } else { read(errors, at, operands)? };
    checks::each(operands, |i, operand| expression(errors, at.item(i), operand, depth))
}

/// Takes an expression out of its operation, because [`read`] would copy it with all that is below it.
fn take(operation: &mut Value, name: &str) -> Option<Value> {
    operation.get_mut(name).map(Value::take)
}

/// Returns the expressions that were taken, or else those that were read: an operation may also list its operands in order.
fn or_else([first, second]: [Option<Value>; 2], [read_first, read_second]: [Value; 2]) -> [Value; 2] {
    [first.unwrap_or(read_first), second.unwrap_or(read_second)]
}

fn read<T: for<'de> Deserialize<'de>>(errors: &mut ValidationErrors, at: At<'_>, value: Value) -> Checked<T> {
    T::deserialize(value).or_else(|error| errors.malformed(format_args!("{at}: {error}")))
}
