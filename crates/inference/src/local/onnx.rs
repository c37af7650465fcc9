//! Text models of any architecture, exported to ONNX. They are run by ONNX Runtime, which is loaded when the first one is.

use std::path::Path;
use std::sync::OnceLock;

use ort::environment::Environment;
use ort::session::Session;
use ort::value::Tensor;
use parking_lot::Mutex;
use tokenizers::Encoding;

use super::config::unreadable;
use crate::Error;

/// Names the library, if the system does not find it.
const LIBRARY_VARIABLE: &str = "ORT_DYLIB_PATH";

pub(super) struct Onnx {
    /// One for each thread that computes at the moment: a session has no threads of its own, which would have the priority of
    /// searches.
    idle: Mutex<Vec<Session>>,
    path: Box<Path>,
}

impl Onnx {
    pub(super) fn load(path: &Path) -> Result<Onnx, String> {
        Ok(Onnx { idle: Mutex::new(vec![session(path)?]), path: path.into() })
    }

    /// The model's first output for each sequence.
    pub(super) fn run(&self, sequences: &[Encoding]) -> Result<Vec<Vec<f32>>, Error> {
        let idle = self.idle.lock().pop();
        let mut session = idle.map_or_else(|| session(&self.path), Ok).map_err(Error::Failed)?;
        let outputs = sequences.iter().map(|sequence| first_output(&mut session, sequence)).collect();
        self.idle.lock().push(session);
        outputs
    }
}

fn session(path: &Path) -> Result<Session, String> {
    static RUNTIME: OnceLock<Result<Environment, String>> = OnceLock::new();
    let runtime = RUNTIME.get_or_init(|| {
        let by_system = format!("libonnxruntime{}", std::env::consts::DLL_SUFFIX);
        let library = ort::init_from(std::env::var_os(LIBRARY_VARIABLE).unwrap_or(by_system.into()));
        let advice = |error| format!("it needs ONNX Runtime; name that library's file in {LIBRARY_VARIABLE}: {error}");
        library.map_err(advice)?.with_telemetry(false).build().map_err(|error| error.to_string())
    });
    let builder = Session::builder(runtime.as_ref()?).map_err(|error| error.to_string())?;
    let mut builder = builder.with_intra_threads(1).map_err(|error| error.to_string())?;
    builder.commit_from_file(path).map_err(|error| unreadable(path, error))
}

fn first_output(session: &mut Session, sequence: &Encoding) -> Result<Vec<f32>, Error> {
    let input = |name: &str| {
        let values = match name {
            "input_ids" => sequence.get_ids(),
            "attention_mask" => sequence.get_attention_mask(),
            "token_type_ids" => sequence.get_type_ids(),
            other => return Err(Error::Failed(format!("it has the input `{other}`"))),
        };
        let values: Vec<i64> = values.iter().copied().map(i64::from).collect();
        Ok((name.to_owned(), Tensor::from_array(([1, values.len()], values)).map_err(Error::failed)?))
    };
    let inputs: Vec<_> = session.inputs().iter().map(|one| input(one.name())).collect::<Result<_, _>>()?;
    let outputs = session.run(inputs).map_err(Error::failed)?;
    let first = outputs.values().next().ok_or_else(|| Error::failed("it has no output"))?;
    Ok(first.try_extract_tensor::<f32>().map_err(Error::failed)?.1.to_vec())
}
