//! Fuzzes the parser and renderer of user-written templates in secrets, configs and containers.

use super::{InputRunner, Target, ensure, texts};
use model::{Template, limits::SEPARATOR_BYTES_MAX};
use std::convert::Infallible;

pub(super) const TARGET: Target = Target {
    name: "templates",
    about: "templates of secrets and configs: model::Template",
    corpus: || {
        texts(&[
            "listen {{.Node.Hostname}}:{{env \"PORT\"}}\nname {{.Service.Name}}.{{.Task.Slot}}\n",
            "a {{- /* nothing */ -}} {{ secret \"keys/api\" }}{{config `/etc/a`}}",
            "{{\"{{\"}} {{`}}`}}",
            "{{if eq .Task.Slot \"1\"}}a{{else if not (index .Service.Labels \"x\")}}b{{else}}c{{end}}",
            "{{join \"-\" .Service.Name (printf \"%s%%\" .Task.Slot)}}{{.Task.ID | print \"a\"}}",
        ])
    },
    dictionary: &[
        b"{{",
        b"}}",
        b"{{- ",
        b" -}}",
        b"/*",
        b"*/",
        b"\"",
        b"`",
        b"\\\"",
        b".Task.ID",
        b"secret ",
        b"env ",
        b"{{if ",
        b"{{else}}",
        b"{{end}}",
        b"join ",
        b"printf ",
        b"eq ",
        b"(",
        b")",
        b"|",
        b"\xff",
        b"\n",
    ],
    bytes_max: 4096,
    start,
};

fn start() -> InputRunner {
    Box::new(|input| {
        let Ok(template) = Template::parse(input) else { return Ok(()) };
        let mut values = 0;
        let rendered = template.render(|_| {
            values += 1;
            Ok::<_, Infallible>(Vec::new())
        });
        let Ok(rendered) = rendered;
        ensure(values <= template.values().count(), || "a value was requested more than once".into())?;
        // Only the separators that `join` inserts can make the output longer than the input. Their total size is
        // limited. Nothing else grows: this target renders every value as an empty string, and trimming only removes
        // text. A printed literal or boolean is shorter than the `{{ … }}` action that prints it.
        ensure(rendered.len() <= input.len() + SEPARATOR_BYTES_MAX, || {
            format!("{} bytes became {}", input.len(), rendered.len())
        })?;
        let plain = !input.windows(2).any(|w| w == b"{{");
        ensure(!plain || rendered == input, || "text without actions was changed".into())
    })
}
