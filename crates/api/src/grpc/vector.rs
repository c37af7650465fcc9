//! Conversion of vectors (docs/protocol.md, "Vector formats").

// The flat form of vectors is deprecated, and clients still send it.
#![allow(deprecated)]

use std::collections::BTreeMap;

use quiver_model::query::Target;
use quiver_model::{NamedVectors, Payload, Vector};
use serde_json::Map;

use super::pb::vector::Vector as Form;
use super::pb::vector_input::Variant;
use super::pb::{self, vector_output, vectors, vectors_output};
use super::point::id_from_wire;
use super::value::payload_from_wire;
use crate::checks::{At, Checked, ValidationErrors, dense, flat_multi, multi, sparse};
use crate::inference::{self, Inference, Input, Purpose};
use crate::status::ApiError;

/// The name of the unnamed vector.
const UNNAMED: &str = "";

/// The vectors of a point.
pub(super) fn vectors_from_wire(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::Vectors>,
) -> Checked<NamedVectors> {
    match wire.and_then(|vectors| vectors.vectors_options) {
        None => Ok(NamedVectors::new()),
        Some(vectors::VectorsOptions::Vector(vector)) => {
            let vector = vector_from_wire(errors, at.field("vector"), vector, Purpose::Store)?;
            Ok(NamedVectors::from([(UNNAMED.to_owned(), vector)]))
        }
        Some(vectors::VectorsOptions::Vectors(named)) => {
            let (at, mut vectors, mut outcome) = (at.field("vectors"), NamedVectors::new(), Ok(()));
            for (name, vector) in named.vectors {
                match vector_from_wire(errors, at.member(), vector, Purpose::Store) {
                    Ok(vector) => drop(vectors.insert(name, vector)),
                    Err(invalid) => outcome = Err(invalid),
                }
            }
            outcome.map(|()| vectors)
        }
    }
}

/// One vector, from the oneof or the old flat form.
fn vector_from_wire(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Vector, purpose: Purpose) -> Checked<Vector> {
    match wire.vector {
        Some(Form::Dense(vector)) => dense(errors, at.field("data"), vector.data, purpose),
        Some(Form::Sparse(vector)) => sparse(errors, at, vector.indices, vector.values),
        Some(Form::MultiDense(vectors)) => rows(errors, at, vectors),
        Some(Form::Document(wire)) => document(errors, wire),
        Some(Form::Image(wire)) => image(errors, wire),
        Some(Form::Object(wire)) => not_a_text(errors, Input::Other, wire.model),
        None => match (wire.indices, wire.vectors_count) {
            (Some(indices), _) => sparse(errors, at, indices.data, wire.data),
            (None, Some(row_count)) => flat_multi(errors, at, wire.data, row_count),
            (None, None) => dense(errors, at.field("data"), wire.data, purpose),
        },
    }
}

/// An example of `Recommend` or `Discover`.
pub(super) fn example_from_wire(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Vector) -> Checked<Target> {
    vector_from_wire(errors, at, wire, Purpose::Search).map(Target::Vector)
}

fn rows(errors: &mut ValidationErrors, at: At<'_>, wire: pb::MultiDenseVector) -> Checked<Vector> {
    let row_lengths: Vec<usize> = wire.vectors.iter().map(|row| row.data.len()).collect();
    let values = wire.vectors.into_iter().flat_map(|row| row.data).collect();
    multi(errors, at, values, &row_lengths)
}

/// The vector computed from a text.
fn document(errors: &mut ValidationErrors, wire: pb::Document) -> Checked<Vector> {
    let Payload(options) = payload_from_wire(errors, wire.options)?;
    inference::pending(errors, Inference { input: Input::Text(wire.text), model: wire.model, options })
}

fn image(errors: &mut ValidationErrors, wire: pb::Image) -> Checked<Vector> {
    let input = match wire.image.and_then(|image| image.kind) {
        Some(pb::value::Kind::StringValue(image)) => Input::Image(image),
        _ => Input::Other,
    };
    not_a_text(errors, input, wire.model)
}

fn not_a_text(errors: &mut ValidationErrors, input: Input, model: String) -> Checked<Vector> {
    inference::pending(errors, Inference { input, model, options: Map::new() })
}

/// A vector or the id of a point in a query.
pub(super) fn target_from_wire(errors: &mut ValidationErrors, at: At<'_>, wire: pb::VectorInput) -> Checked<Target> {
    let vector = match wire.variant {
        Some(Variant::Id(id)) => return id_from_wire(errors, Some(id)).map(Target::Point),
        Some(Variant::Dense(vector)) => dense(errors, at.field("data"), vector.data, Purpose::Search),
        Some(Variant::Sparse(vector)) => sparse(errors, at, vector.indices, vector.values),
        Some(Variant::MultiDense(vectors)) => rows(errors, at, vectors),
        Some(Variant::Document(wire)) => document(errors, wire),
        Some(Variant::Image(wire)) => image(errors, wire),
        Some(Variant::Object(wire)) => not_a_text(errors, Input::Other, wire.model),
        None => errors.add(ApiError::wrong_input(format_args!("`{at}` holds no vector and no point id"))),
    };
    vector.map(Target::Vector)
}

/// The vectors of a point in a response: one vector if only the unnamed one is shown, else by name.
pub(super) fn wire_from_vectors(mut vectors: NamedVectors) -> pb::VectorsOutput {
    let options = match vectors.remove(UNNAMED) {
        Some(unnamed) if vectors.is_empty() => vectors_output::VectorsOptions::Vector(wire_from_vector(unnamed)),
        unnamed => {
            let mut named: BTreeMap<String, pb::VectorOutput> =
                vectors.into_iter().map(|(name, vector)| (name, wire_from_vector(vector))).collect();
            if let Some(unnamed) = unnamed {
                named.insert(UNNAMED.to_owned(), wire_from_vector(unnamed));
            }
            vectors_output::VectorsOptions::Vectors(pb::NamedVectorsOutput { vectors: named })
        }
    };
    pb::VectorsOutput { vectors_options: Some(options) }
}

fn wire_from_vector(vector: Vector) -> pb::VectorOutput {
    let vector = match vector {
        Vector::Dense(data) => vector_output::Vector::Dense(pb::DenseVector { data }),
        Vector::Sparse(vector) => vector_output::Vector::Sparse(pb::SparseVector {
            indices: vector.indices().to_vec(),
            values: vector.values().to_vec(),
        }),
        Vector::Pending(_) => unreachable!("no point has such a vector"),
        Vector::Multi(vector) => vector_output::Vector::MultiDense(pb::MultiDenseVector {
            vectors: vector.rows().map(|row| pb::DenseVector { data: row.to_vec() }).collect(),
        }),
    };
    pb::VectorOutput { vector: Some(vector), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use quiver_model::{MultiVector, PointId, SparseVector};

    use super::*;
    use crate::checks::At;
    use crate::grpc::status::run;

    fn form(form: Form) -> pb::Vector {
        pb::Vector { vector: Some(form), ..Default::default() }
    }

    fn flat(data: &[f32]) -> pb::Vector {
        pb::Vector { data: data.to_vec(), ..Default::default() }
    }

    fn bare(vector: pb::Vector) -> Option<pb::Vectors> {
        Some(pb::Vectors { vectors_options: Some(vectors::VectorsOptions::Vector(vector)) })
    }

    fn named(vectors: impl IntoIterator<Item = (&'static str, pb::Vector)>) -> Option<pb::Vectors> {
        let vectors = vectors.into_iter().map(|(name, vector)| (name.to_owned(), vector)).collect();
        Some(pb::Vectors { vectors_options: Some(vectors::VectorsOptions::Vectors(pb::NamedVectors { vectors })) })
    }

    fn read(wire: Option<pb::Vectors>) -> Result<NamedVectors, String> {
        run(|errors| vectors_from_wire(errors, At::Root.field("vectors"), wire))
    }

    fn model<const N: usize>(vectors: [(&str, &[f32]); N]) -> NamedVectors {
        vectors.into_iter().map(|(name, values)| (name.to_owned(), Vector::Dense(values.to_vec()))).collect()
    }

    #[test]
    fn all_forms_of_dense_vectors_are_read() {
        let dense = || form(Form::Dense(pb::DenseVector { data: vec![1.0, 2.0] }));
        assert_eq!(read(None), Ok(model([])));
        assert_eq!(read(Some(pb::Vectors { vectors_options: None })), Ok(model([])));
        assert_eq!(read(bare(dense())), Ok(model([("", &[1.0, 2.0])])));
        assert_eq!(read(bare(flat(&[3.0]))), Ok(model([("", &[3.0])])));
        assert_eq!(read(named([])), Ok(model([])));
        assert_eq!(read(named([("", flat(&[3.0])), ("b", dense())])), Ok(model([("", &[3.0]), ("b", &[1.0, 2.0])])));
    }

    #[test]
    fn all_invalid_vectors_are_reported_together() {
        let want = "Validation error in body: [vectors.vectors.?.data: dense vector must not be empty; \
                    vectors.vectors.?.data: dense vector must not be empty]";
        let empty = form(Form::Dense(pb::DenseVector { data: vec![] }));
        assert_eq!(read(named([("a", flat(&[])), ("b", flat(&[1.0])), ("c", empty)])), Err(want.to_owned()));
        let want = "Validation error in body: [vectors.vector.data: dense vector must not be empty]";
        assert_eq!(read(bare(flat(&[]))), Err(want.to_owned()));
    }

    fn row(data: &[f32]) -> pb::DenseVector {
        pb::DenseVector { data: data.to_vec() }
    }

    fn sparse_model(entries: &[(u32, f32)]) -> Vector {
        Vector::Sparse(SparseVector::new(entries.to_vec()).unwrap())
    }

    fn multi_model(dim: usize, values: &[f32]) -> Vector {
        Vector::Multi(MultiVector::new(dim, values.to_vec()).unwrap())
    }

    #[test]
    fn both_forms_of_sparse_vectors_and_multivectors_are_read() {
        let sparse = pb::SparseVector { values: vec![1.0, 2.0], indices: vec![9, 4] };
        let indices = Some(pb::SparseIndices { data: vec![9, 4] });
        let flat_sparse = pb::Vector { indices, ..flat(&[1.0, 2.0]) };
        let multi = pb::MultiDenseVector { vectors: vec![row(&[1.0, 2.0]), row(&[3.0, 4.0])] };
        let flat_multi = pb::Vector { vectors_count: Some(2), ..flat(&[1.0, 2.0, 3.0, 4.0]) };
        let cases = [
            (form(Form::Sparse(sparse)), sparse_model(&[(4, 2.0), (9, 1.0)])),
            (flat_sparse, sparse_model(&[(4, 2.0), (9, 1.0)])),
            (form(Form::MultiDense(multi)), multi_model(2, &[1.0, 2.0, 3.0, 4.0])),
            (flat_multi, multi_model(2, &[1.0, 2.0, 3.0, 4.0])),
        ];
        for (wire, vector) in cases {
            assert_eq!(read(bare(wire)), Ok(NamedVectors::from([(String::new(), vector)])));
        }
        for count in [0, 3] {
            let uneven = pb::Vector { vectors_count: Some(count), ..flat(&[1.0, 2.0, 3.0, 4.0]) };
            assert!(read(bare(uneven)).unwrap_err().contains("vectors.vector.data: "));
        }
    }

    #[test]
    fn sparse_vectors_and_multivectors_are_shown() {
        let shown = |vector| wire_from_vector(vector).vector.unwrap();
        let sparse = pb::SparseVector { values: vec![2.0, 1.0], indices: vec![4, 9] };
        assert_eq!(shown(sparse_model(&[(9, 1.0), (4, 2.0)])), vector_output::Vector::Sparse(sparse));
        let multi = pb::MultiDenseVector { vectors: vec![row(&[1.0, 2.0]), row(&[3.0, 4.0])] };
        assert_eq!(shown(multi_model(2, &[1.0, 2.0, 3.0, 4.0])), vector_output::Vector::MultiDense(multi));
    }

    fn document_of(text: &str, model: &str, options: &[(&str, pb::value::Kind)]) -> pb::Document {
        let options = options.iter().map(|(key, kind)| ((*key).to_owned(), pb::Value { kind: Some(kind.clone()) }));
        pb::Document { text: text.to_owned(), model: model.to_owned(), options: options.collect() }
    }

    fn target(variant: Variant) -> Result<Target, String> {
        let input = pb::VectorInput { variant: Some(variant) };
        run(|errors| target_from_wire(errors, At::Root.field("nearest"), input))
    }

    #[test]
    fn texts_keep_their_options_in_points_and_queries() {
        let options = [
            ("k", pb::value::Kind::DoubleValue(1.5)),
            ("avg_len", pb::value::Kind::IntegerValue(10)),
            ("language", pb::value::Kind::StringValue("none".to_owned())),
        ];
        let given = serde_json::json!({"k": 1.5, "avg_len": 10, "language": "none"}).as_object().unwrap().clone();
        for (options, want) in [(&options[..0], Map::new()), (&options[..], given)] {
            let document = || document_of("hello", "Qdrant/BM25", options);
            let text = Inference { input: Input::Text("hello".into()), model: "Qdrant/BM25".into(), options: want };
            let stored = Vector::Pending(Box::new(text));
            let searched = Ok(Target::Vector(stored.clone()));
            let of = |name: &str| Ok(NamedVectors::from([(name.to_owned(), stored.clone())]));
            assert_eq!(read(bare(form(Form::Document(document())))), of(""));
            assert_eq!(read(named([("s", form(Form::Document(document())))])), of("s"));
            assert_eq!(target(Variant::Document(document())), searched);
            let example = form(Form::Document(document()));
            assert_eq!(run(|errors| example_from_wire(errors, At::Root, example)), searched);
        }
    }

    #[test]
    fn invalid_inputs_of_bm25_are_refused() {
        let image = |model: &str| pb::Image { model: model.to_owned(), ..Default::default() };
        let object = |model: &str| pb::InferenceObject { model: model.to_owned(), ..Default::default() };
        let no_text = "Wrong input: Only text input is supported for bm25.";
        let bad_option = document_of("a", "bm25", &[("b", pb::value::Kind::IntegerValue(2))]);
        let bad = "Wrong input: Invalid BM25 config: b is 2, must be from 0 to 1";
        for (stored, searched, text) in [
            (Form::Image(image("bm25")), Variant::Image(image("bm25")), no_text),
            (Form::Object(object("bm25")), Variant::Object(object("bm25")), no_text),
            (Form::Document(bad_option.clone()), Variant::Document(bad_option), bad),
        ] {
            assert_eq!(read(bare(form(stored))), Err(text.to_owned()));
            assert_eq!(target(searched), Err(text.to_owned()));
        }
    }

    #[test]
    fn invalid_sparse_vectors_and_multivectors_are_refused() {
        let sparse = pb::SparseVector { values: vec![1.0, 2.0, 3.0], indices: vec![4, 4] };
        let uneven = pb::MultiDenseVector { vectors: vec![row(&[1.0]), row(&[2.0, 3.0])] };
        let empty = pb::MultiDenseVector { vectors: vec![row(&[1.0]), row(&[])] };
        let at = "vectors.vector";
        let cases = [
            (
                form(Form::Sparse(sparse)),
                format!(
                    "{at}.indices: Validation error: must be unique [{{}}]; \
                     {at}.values: Validation error: must be the same length as indices [{{}}]"
                ),
            ),
            (
                form(Form::MultiDense(uneven)),
                format!("{at}.data: all vectors must have the same dimension, found vector with dimension 2"),
            ),
            (form(Form::MultiDense(empty)), format!("{at}.data: all vectors must be non-empty")),
        ];
        for (vector, text) in cases {
            assert_eq!(read(bare(vector)), Err(format!("Validation error in body: [{text}]")));
        }
    }

    #[test]
    fn a_target_is_a_vector_or_an_id() {
        let read =
            |variant| run(|errors| target_from_wire(errors, At::Root.field("nearest"), pb::VectorInput { variant }));
        let id = pb::PointId { point_id_options: Some(pb::point_id::PointIdOptions::Num(7)) };
        assert_eq!(read(Some(Variant::Id(id))), Ok(Target::Point(PointId::Num(7))));
        let dense = pb::DenseVector { data: vec![0.5] };
        assert_eq!(read(Some(Variant::Dense(dense))), Ok(Target::Vector(Vector::Dense(vec![0.5]))));
        let none = "Wrong input: `nearest` holds no vector and no point id";
        assert_eq!(read(None), Err(none.to_owned()));
        let sparse = pb::SparseVector::default();
        assert_eq!(read(Some(Variant::Sparse(sparse))), Ok(Target::Vector(sparse_model(&[]))));
    }

    #[test]
    fn the_unnamed_vector_alone_is_shown_without_a_name() {
        let options = |vectors| wire_from_vectors(vectors).vectors_options.unwrap();
        let vectors_output::VectorsOptions::Vector(vector) = options(model([("", &[1.0])])) else { panic!("named") };
        assert_eq!(vector.vector, Some(vector_output::Vector::Dense(pb::DenseVector { data: vec![1.0] })));
        assert!(vector.data.is_empty(), "the flat form is no longer sent");
        for (vectors, names) in [
            (model([]), vec![]),
            (model([("a", &[1.0])]), vec!["a"]),
            (model([("", &[1.0]), ("a", &[2.0])]), vec!["", "a"]),
        ] {
            let vectors_output::VectorsOptions::Vectors(named) = options(vectors) else { panic!("bare") };
            assert_eq!(named.vectors.keys().collect::<Vec<_>>(), names);
        }
    }
}
