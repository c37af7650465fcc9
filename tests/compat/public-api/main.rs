//! Prints one line for each public item in a JSON file of rustdoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args_os().nth(1).ok_or("usage: list-public-api FILE")?;
    print!("{}", public_api::Builder::from_rustdoc_json(path).sorted(false).build()?);
    Ok(())
}
