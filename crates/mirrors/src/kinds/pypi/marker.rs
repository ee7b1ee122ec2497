//! Evaluates Python's environment markers (PEP 508) for a machine of which only some variables are known.
//!
//! A comparison that cannot be evaluated counts as true. Markers cannot negate an expression, so this never drops a package that a machine
//! needs.
use pep440_rs::{Version, VersionSpecifier};

use super::names::normalize_name;
use super::platform::marker_variable;
use crate::preset::locks::machine::TargetMachine;

const MAX_DEPTH: usize = 32;
/// The highest patch version tried when evaluating `python_full_version`, because a target specifies only Python's minor version.
const MAX_PATCH: u64 = 40;

/// Returns the machines on which a Python environment marker may evaluate to true.
pub(super) fn matching_machines(
    marker: Option<&str>,
    machines: &[TargetMachine],
) -> Result<Vec<TargetMachine>, String> {
    let mut matches = Vec::new();
    for machine in machines {
        if may_match(marker, machine)? {
            matches.push(machine.clone());
        }
    }
    Ok(matches)
}

pub(super) fn may_match(marker: Option<&str>, machine: &TargetMachine) -> Result<bool, String> {
    let Some(marker) = marker else { return Ok(true) };
    evaluate(marker, machine, None).ok_or_else(|| {
        format!(
            "the marker `{:.200}` is malformed; write it like sys_platform == 'linux'",
            marker.trim()
        )
    })
}

/// Whether `marker` may be true. `extras` are the normalized names of the extras that are installed, if they are known. Returns `None` if the
/// marker is malformed.
pub(super) fn evaluate(
    marker: &str,
    machine: &TargetMachine,
    extras: Option<&[String]>,
) -> Option<bool> {
    let mut reader = MarkerReader { rest: marker, machine, extras };
    let result = reader.eval_expression(0)?;
    reader.rest.trim().is_empty().then_some(result)
}

struct MarkerReader<'a> {
    rest: &'a str,
    machine: &'a TargetMachine,
    extras: Option<&'a [String]>,
}

#[derive(Clone, Copy)]
enum Operand<'a> {
    Text(&'a str),
    Variable(&'a str),
}

impl<'a> MarkerReader<'a> {
    fn eval_expression(&mut self, depth: usize) -> Option<bool> {
        let mut or_result = false;
        let mut and_result = true;
        loop {
            and_result &= if depth < MAX_DEPTH && self.eat("(") {
                self.eval_expression(depth + 1).filter(|_| self.eat(")"))?
            } else {
                self.eval_comparison()?
            };
            if self.eat("or") {
                or_result = or_result || and_result;
                and_result = true;
            } else if !self.eat("and") {
                return Some(or_result || and_result);
            }
        }
    }

    fn eval_comparison(&mut self) -> Option<bool> {
        let left = self.parse_operand()?;
        let operators = ["===", "==", "!=", "<=", ">=", "~=", "<", ">", "in", "not"];
        let operator = operators.into_iter().find(|operator| self.eat(operator))?;
        if operator == "not" && !self.eat("in") {
            return None;
        }
        let right = self.parse_operand()?;
        Some(self.compare(left, operator, right).unwrap_or(true))
    }

    /// Evaluates one comparison in an environment marker. Returns `None` if the result cannot be determined for the target machine.
    fn compare(&self, left: Operand<'a>, operator: &str, right: Operand<'a>) -> Option<bool> {
        if let (
            Operand::Variable(name @ ("python_version" | "python_full_version")),
            Operand::Text(bound),
        ) = (left, right)
        {
            let minor = u64::from(self.machine.python?.minor);
            let range: VersionSpecifier =
                format!("{operator}{bound}").parse().ok().filter(|_| operator != "===")?;
            let max_patch = if name == "python_version" { 0 } else { MAX_PATCH };
            return Some(
                (0..=max_patch).any(|patch| range.contains(&Version::new([3, minor, patch]))),
            );
        }
        if let (Operand::Variable("extra"), "==", Operand::Text(name))
        | (Operand::Text(name), "==", Operand::Variable("extra")) = (left, operator, right)
        {
            let extras = self.extras?;
            return Some(normalize_name(name).is_some_and(|name| extras.contains(&name)));
        }
        let value = |operand| match operand {
            Operand::Text(text) => Some(text),
            Operand::Variable(name) => marker_variable(self.machine, name),
        };
        let left = value(left)?;
        let right = value(right)?;
        match operator {
            "==" => Some(left == right),
            "!=" => Some(left != right),
            "in" => Some(right.contains(left)),
            "not" => Some(!right.contains(left)),
            _ => None,
        }
    }

    fn parse_operand(&mut self) -> Option<Operand<'a>> {
        if let Some(quote) = ["'", "\""].into_iter().find(|quote| self.eat(quote)) {
            let (text, rest) = self.rest.split_once(quote)?;
            self.rest = rest;
            return Some(Operand::Text(text));
        }
        let input = self.rest.trim_start();
        self.rest = input.trim_start_matches(|character: char| {
            character.is_ascii_alphabetic() || "_.".contains(character)
        });
        input.strip_suffix(self.rest).filter(|name| !name.is_empty()).map(Operand::Variable)
    }

    fn eat(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}
