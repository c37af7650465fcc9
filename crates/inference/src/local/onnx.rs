//! Text models of any architecture, exported to ONNX. They are run by ONNX Runtime, which is loaded when the first one is.

use std::ffi::{CStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use ort::environment::Environment;
use ort::session::Session;
use ort::value::Tensor;
use parking_lot::Mutex;
use tokenizers::Encoding;

use super::config::{Config, unreadable};
use super::text::token_types;
use crate::Error;

/// Names the library, if the system does not find it.
const LIBRARY_VARIABLE: &str = "ORT_DYLIB_PATH";

pub(super) struct Onnx {
    /// One for each thread that computes at the moment: a session has no threads of its own, which would have the priority of
    /// searches.
    idle: Mutex<Vec<Session>>,
    path: Box<Path>,
    is_reranker: bool,
    first_position: usize,
}

impl Onnx {
    pub(super) fn load(path: &Path, config: &Config) -> Result<Onnx, String> {
        Ok(Onnx {
            idle: Mutex::new(vec![session(path)?]),
            path: path.into(),
            is_reranker: config.is_reranker(),
            first_position: config.first_position(),
        })
    }

    /// The model's first output for each sequence.
    pub(super) fn run(&self, sequences: &[Encoding]) -> Result<Vec<Vec<f32>>, Error> {
        let idle = self.idle.lock().pop();
        let mut session = idle.map_or_else(|| session(&self.path), Ok).map_err(Error::Failed)?;
        let outputs = sequences.iter().map(|sequence| self.first_output(&mut session, sequence)).collect();
        self.idle.lock().push(session);
        outputs
    }

    fn first_output(&self, session: &mut Session, sequence: &Encoding) -> Result<Vec<f32>, Error> {
        let input = |name: &str| {
            let values: Vec<i64> = match name {
                "input_ids" => sequence.ids().iter().copied().map(i64::from).collect(),
                "attention_mask" => vec![1; sequence.len()],
                "token_type_ids" => token_types(sequence).map(i64::from).collect(),
                "position_ids" => (self.first_position as i64..).take(sequence.len()).collect(),
                other => return Err(wrong_export(&format!("has the input `{other}`"))),
            };
            Ok((name.to_owned(), Tensor::from_array(([1, values.len()], values)).map_err(Error::failed)?))
        };
        let inputs: Vec<_> = session.inputs().iter().map(|one| input(one.name())).collect::<Result<_, _>>()?;
        let outputs = session.run(inputs).map_err(Error::failed)?;
        let (name, first) = outputs.iter().next().ok_or_else(|| Error::failed("it has no output"))?;
        let (shape, values) = first.try_extract_tensor::<f32>().map_err(Error::failed)?;
        // The export of a language model also has a row for each token, but it holds the scores of words.
        let are_states =
            name != "logits" && matches!(shape[..], [1, tokens, size] if size > 0 && tokens == sequence.len() as i64);
        match are_states || self.is_reranker {
            true => Ok(values.to_vec()),
            false => Err(wrong_export(&format!("returns `{name}` instead of the states of the tokens"))),
        }
    }
}

/// Loads ONNX Runtime on the first call.
pub(super) fn runtime() -> Result<&'static Environment, String> {
    static RUNTIME: OnceLock<Result<Environment, String>> = OnceLock::new();
    let runtime = RUNTIME.get_or_init(|| {
        let library = std::env::var_os(LIBRARY_VARIABLE).unwrap_or_else(installed_library);
        let advice = |error| {
            format!(
                "it needs ONNX Runtime. Run `pip install onnxruntime`, or set {LIBRARY_VARIABLE} to the \
                 `libonnxruntime` file: {error}"
            )
        };
        ort::init_from(library).map_err(advice)?.with_telemetry(false).build().map_err(|error| error.to_string())
    });
    runtime.as_ref().map_err(String::clone)
}

/// Returns the system's library if there is one. Otherwise it asks the Python next to this program, and then the one on the `PATH`.
fn installed_library() -> OsString {
    const NAME: &CStr = c"libonnxruntime.so";
    const FIND: &str = "import glob, importlib.util as u; \
        print(glob.glob(glob.escape(u.find_spec('onnxruntime').submodule_search_locations[0]) + '/capi/libonnxruntime.*')[0], end='')";
    let ask = |python: PathBuf| {
        // Python imports from its working directory first, which must not be one with other people's files.
        let output = Command::new(python).args(["-c", FIND]).current_dir("/").stdin(Stdio::null()).output().ok()?;
        output.status.success().then(|| OsString::from_vec(output.stdout))
    };
    let beside = std::env::current_exe().map(|program| program.with_file_name("python3"));
    // SAFETY: the name is a C string, and this library is about to be loaded anyway.
    let is_missing = unsafe { libc::dlopen(NAME.as_ptr(), libc::RTLD_LAZY) }.is_null();
    let mut pythons = beside.into_iter().chain(["python3".into()]).filter(|_| is_missing);
    pythons.find_map(ask).unwrap_or_else(|| OsString::from_vec(NAME.to_bytes().into()))
}

fn session(path: &Path) -> Result<Session, String> {
    let builder = Session::builder(runtime()?).map_err(|error| error.to_string())?;
    let mut builder = builder.with_intra_threads(1).map_err(|error| error.to_string())?;
    builder.commit_from_file(path).map_err(|error| unreadable(path, error))
}

fn wrong_export(what: &str) -> Error {
    Error::Failed(format!("its ONNX export {what}; export it for the task `feature-extraction`"))
}
