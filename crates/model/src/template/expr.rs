//! Template expressions: the values, strings and function calls between the braces.

use super::{SPACE, TemplateValue};
use crate::limits::SEPARATOR_BYTES_MAX;

/// An expression that can be output or used as a condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Expr {
    Text(String),
    Value(TemplateValue),
    /// The parts with a separator between them.
    Join(String, Vec<Expr>),
    /// Whether the first operand equals any of the others.
    IsOneOf(Box<Expr>, Vec<Expr>),
    Not(Box<Expr>),
    /// The first false operand, or the last operand.
    And(Vec<Expr>),
    /// The first true operand, or the last operand.
    Or(Vec<Expr>),
}

/// The result of evaluating an expression.
pub(super) enum ExprValue {
    Text(Vec<u8>),
    Bool(bool),
}

/// Parses the expressions of one template and limits the size of their output.
#[derive(Default)]
pub(super) struct ExprParser {
    /// The total size of the separators inserted by all `join` calls in the template.
    separators: usize,
}

/// The maximum nesting depth of parentheses.
const DEPTH_MAX: usize = 8;
/// The maximum number of commands in a pipeline. Each command becomes a subexpression of the next command. This limit
/// therefore bounds the recursion depth when an expression is evaluated or dropped.
const PIPELINE_MAX: usize = 16;

// === impl ExprValue ===

impl ExprValue {
    pub(super) fn into_bytes(self) -> Vec<u8> {
        match self {
            ExprValue::Text(text) => text,
            ExprValue::Bool(truth) => truth.to_string().into_bytes(),
        }
    }

    /// Returns the truth value as Go defines it: an empty string is false.
    pub(super) fn is_truthy(&self) -> bool {
        match self {
            ExprValue::Text(text) => !text.is_empty(),
            ExprValue::Bool(truth) => *truth,
        }
    }
}

// === impl Expr ===

impl Expr {
    pub(super) fn evaluate<E>(&self, value: super::Resolver<'_, E>) -> Result<ExprValue, E> {
        Ok(match self {
            Expr::Text(text) => ExprValue::Text(text.clone().into_bytes()),
            Expr::Value(reference) => ExprValue::Text(value(reference)?),
            Expr::Join(separator, parts) => {
                let mut text = Vec::new();
                for (n, part) in parts.iter().enumerate() {
                    if n > 0 {
                        text.extend_from_slice(separator.as_bytes());
                    }
                    text.extend(part.evaluate(value)?.into_bytes());
                }
                ExprValue::Text(text)
            }
            Expr::IsOneOf(one, others) => {
                let one = one.evaluate(value)?.into_bytes();
                let mut found = false;
                for other in others {
                    found |= other.evaluate(value)?.into_bytes() == one;
                }
                ExprValue::Bool(found)
            }
            Expr::Not(expr) => ExprValue::Bool(!expr.evaluate(value)?.is_truthy()),
            Expr::And(all) => first(all, value, |result| !result.is_truthy())?,
            Expr::Or(any) => first(any, value, ExprValue::is_truthy)?,
        })
    }

    /// Appends the values that the expression references.
    pub(super) fn collect<'a>(&'a self, values: &mut Vec<&'a TemplateValue>) {
        match self {
            Expr::Text(_) => {}
            Expr::Value(value) => values.push(value),
            Expr::Join(_, parts) | Expr::And(parts) | Expr::Or(parts) => parts.iter().for_each(|p| p.collect(values)),
            Expr::IsOneOf(one, others) => {
                one.collect(values);
                others.iter().for_each(|o| o.collect(values));
            }
            Expr::Not(expr) => expr.collect(values),
        }
    }

    fn is_text(&self) -> bool {
        matches!(self, Expr::Text(_) | Expr::Value(_) | Expr::Join(..))
    }
}

/// Evaluates `exprs` in order and returns the first result that matches `predicate`, or else the last result.
fn first<E>(
    exprs: &[Expr],
    value: super::Resolver<'_, E>,
    predicate: impl Fn(&ExprValue) -> bool,
) -> Result<ExprValue, E> {
    let mut last = ExprValue::Bool(true);
    for expr in exprs {
        last = expr.evaluate(value)?;
        if predicate(&last) {
            break;
        }
    }
    Ok(last)
}

enum Token<'a> {
    Name(&'a str),
    String(String),
    Open,
    Close,
    Pipe,
}

// === impl ExprParser ===

impl ExprParser {
    /// Parses an action, the text between `{{` and `}}`. Returns `None` if it is unsupported.
    pub(super) fn parse(&mut self, action: &str) -> Option<Expr> {
        let tokens = tokenize(action)?;
        let mut rest = tokens.as_slice();
        let expr = self.pipeline(&mut rest, 0)?;
        rest.is_empty().then_some(expr)
    }

    /// Parses commands up to a closing parenthesis or the end. Each command receives the result of the previous one.
    fn pipeline(&mut self, rest: &mut &[Token<'_>], depth: usize) -> Option<Expr> {
        let mut piped = None;
        for _ in 0..PIPELINE_MAX {
            piped = Some(self.command(rest, piped, depth)?);
            match rest {
                [Token::Pipe, after @ ..] => *rest = after,
                _ => return piped,
            }
        }
        None
    }

    /// Parses one operand, or a function call with `piped` as its last argument.
    fn command(&mut self, rest: &mut &[Token<'_>], piped: Option<Expr>, depth: usize) -> Option<Expr> {
        if let [Token::Name(name), after @ ..] = rest
            && !name.starts_with('.')
        {
            *rest = after;
            let of_labels = matches!(rest, [Token::Name(".Service.Labels"), ..]);
            if *name == "index" && of_labels {
                *rest = &rest[1..];
            } else if *name == "index" {
                return None;
            }
            let mut operands = Vec::new();
            while !matches!(rest, [] | [Token::Pipe | Token::Close, ..]) {
                operands.push(self.operand(rest, depth)?);
            }
            operands.extend(piped);
            return self.function(name, operands);
        }
        if piped.is_some() { None } else { self.operand(rest, depth) }
    }

    fn operand(&mut self, rest: &mut &[Token<'_>], depth: usize) -> Option<Expr> {
        let (first, after) = rest.split_first()?;
        *rest = after;
        match first {
            Token::String(text) => Some(Expr::Text(text.clone())),
            Token::Name(name) => path(name).map(Expr::Value),
            Token::Open if depth < DEPTH_MAX => {
                let expr = self.pipeline(rest, depth + 1)?;
                let (close, after) = rest.split_first()?;
                *rest = after;
                matches!(close, Token::Close).then_some(expr)
            }
            Token::Open | Token::Close | Token::Pipe => None,
        }
    }

    fn function(&mut self, name: &str, mut operands: Vec<Expr>) -> Option<Expr> {
        let texts = operands.iter().all(Expr::is_text);
        Some(match (name, &operands[..]) {
            ("env", [Expr::Text(name)]) => Expr::Value(TemplateValue::Env(name.clone())),
            ("secret", [Expr::Text(target)]) => Expr::Value(TemplateValue::Secret(target.clone())),
            ("config", [Expr::Text(target)]) => Expr::Value(TemplateValue::Config(target.clone())),
            ("index", [Expr::Text(key)]) => Expr::Value(TemplateValue::ServiceLabel(key.clone())),
            ("join", [Expr::Text(separator), ..]) if texts => {
                let separator = separator.clone();
                operands.remove(0);
                self.separators = separator.len().checked_mul(operands.len())?.checked_add(self.separators)?;
                (self.separators <= SEPARATOR_BYTES_MAX).then_some(Expr::Join(separator, operands))?
            }
            ("print", _) if texts => Expr::Join(String::new(), operands),
            ("printf", [Expr::Text(format), arguments @ ..]) if texts => printf(format, arguments)?,
            ("eq", [_, _, ..]) if texts => Expr::IsOneOf(Box::new(operands.remove(0)), operands),
            ("ne", [_, _]) if texts => Expr::Not(Box::new(Expr::IsOneOf(Box::new(operands.remove(0)), operands))),
            ("not", [_]) => Expr::Not(Box::new(operands.remove(0))),
            ("and", [_, ..]) => Expr::And(operands),
            ("or", [_, ..]) => Expr::Or(operands),
            _ => return None,
        })
    }
}

/// Translates a call to Go's `printf` into a concatenation. Supports only `%s`, `%v` and `%%`.
fn printf(format: &str, arguments: &[Expr]) -> Option<Expr> {
    let (mut parts, mut arguments) = (Vec::new(), arguments.iter());
    let mut pieces = format.split('%');
    parts.extend(pieces.next().filter(|p| !p.is_empty()).map(|p| Expr::Text(p.to_owned())));
    while let Some(piece) = pieces.next() {
        let text = match piece.strip_prefix(['s', 'v']) {
            Some(text) => {
                parts.push(arguments.next()?.clone());
                text.to_owned()
            }
            // Splitting at `%` turns the escape `%%` into an empty piece. The piece after it is literal text.
            None if piece.is_empty() => format!("%{}", pieces.next()?),
            None => return None,
        };
        parts.push(Expr::Text(text));
    }
    arguments.next().is_none().then_some(Expr::Join(String::new(), parts))
}

/// Parses a field path such as `.Service.ID`.
fn path(name: &str) -> Option<TemplateValue> {
    Some(match name {
        ".Service.ID" => TemplateValue::ServiceId,
        ".Service.Name" => TemplateValue::ServiceName,
        ".Node.ID" => TemplateValue::NodeId,
        ".Node.Hostname" => TemplateValue::NodeHostname,
        ".Node.Platform.OS" => TemplateValue::NodeOs,
        ".Node.Platform.Architecture" => TemplateValue::NodeArchitecture,
        ".Task.ID" => TemplateValue::TaskId,
        ".Task.Name" => TemplateValue::TaskName,
        ".Task.Slot" => TemplateValue::TaskSlot,
        name => {
            // Only Go identifiers are valid here. Other label names require `index`.
            let key = name.strip_prefix(".Service.Labels.")?;
            let letters = key.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
            let begins = key.bytes().next().is_some_and(|b| !b.is_ascii_digit());
            (letters && begins).then(|| TemplateValue::RequiredServiceLabel(key.to_owned()))?
        }
    })
}

/// Splits an action into tokens. Operands must be separated by whitespace.
fn tokenize(action: &str) -> Option<Vec<Token<'_>>> {
    let mut tokens: Vec<Token<'_>> = Vec::new();
    let mut rest = action.trim_matches(SPACE);
    let mut separated = true;
    while let Some(first) = rest.chars().next() {
        let (token, end) = match first {
            '(' => (Token::Open, 1),
            ')' => (Token::Close, 1),
            '|' => (Token::Pipe, 1),
            '"' | '`' => {
                let end = find_closing_quote(rest, first)? + 1;
                (Token::String(string(&rest[..end])?), end)
            }
            _ => {
                let end = rest.find(|c: char| SPACE.contains(&c) || "()|\"`".contains(c)).unwrap_or(rest.len());
                (Token::Name(&rest[..end]), end)
            }
        };
        let opens = matches!(tokens.last(), None | Some(Token::Open | Token::Pipe));
        if !(separated || opens || matches!(token, Token::Close | Token::Pipe)) {
            return None;
        }
        tokens.push(token);
        let after = rest[end..].trim_start_matches(SPACE);
        separated = after.len() < rest.len() - end;
        rest = after;
    }
    Some(tokens)
}

/// Returns the position of the quote that closes the string at the start of `text`.
fn find_closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' if quote == '"' => escaped = true,
            c if c == quote => return Some(at),
            _ => {}
        }
    }
    None
}

/// Parses a Go string literal: `"…"` with escapes, or `` `…` `` without.
fn string(quoted: &str) -> Option<String> {
    if let Some(raw) = quoted.strip_prefix('`').and_then(|s| s.strip_suffix('`')) {
        return (!raw.contains('`')).then(|| raw.to_owned());
    }
    let inner = quoted.strip_prefix('"').and_then(|s| s.strip_suffix('"'))?;
    let mut out = String::new();
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        out.push(match c {
            '"' | '\n' => return None,
            '\\' => match chars.next()? {
                'n' => '\n',
                't' => '\t',
                'r' => '\r',
                same @ ('"' | '\\') => same,
                _ => return None,
            },
            c => c,
        });
    }
    Some(out)
}
