//! The limits on the size of a request body.

use docker_api::Failure;
use model::limits;

/// Rejects a JSON body that has too many bytes or too many values.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn check_body_size(json: &[u8]) -> Result<(), Failure> {
    if json.len() > limits::API_BODY_BYTES_MAX {
        return Err(too_large());
    }
    if count_values(json) > limits::API_BODY_VALUES_MAX {
        let max = limits::API_BODY_VALUES_MAX;
        let text = format!(
            "the request body holds too many values: at most {max} elements of arrays and members of objects are accepted"
        );
        return Err(Failure::bad_request(text));
    }
    Ok(())
}

/// Returns the error for a body that has too many bytes.
pub fn too_large() -> Failure {
    let max = limits::API_BODY_BYTES_MAX;
    Failure::new(413, format_args!("the request body is too large: at most {max} bytes are accepted"))
}

/// Estimates the number of values in JSON text by counting commas and opening brackets outside strings. This is much
/// cheaper than parsing.
fn count_values(json: &[u8]) -> usize {
    let (mut values, mut in_string, mut escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => values += 1,
            _ => {}
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: limit-body
    #[test]
    fn value_count_ignores_string_contents() {
        for (json, values) in [
            ("{}", 1),
            (r#"{"a,b[{":"\\\",[{"}"#, 1),
            (r#"{"a\\":["x",1,{}],"b":[]}"#, 7),
            (r#"[[[["#, 4),
            (r#"",,,,"#, 0),
        ] {
            assert_eq!(count_values(json.as_bytes()), values, "{json}");
        }
    }
}
