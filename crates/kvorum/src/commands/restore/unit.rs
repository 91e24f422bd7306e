//! The arguments and variables with which systemd would start `kvorum.service`. An operator's shell has none of them.
//!
//! systemd resolves the drop-ins and specifiers. It reads the environment files only at a start, so they are parsed here.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;

use stdx::parse_environment_file;

use super::CommandError;

pub(super) const UNIT: &str = "kvorum.service";

#[derive(Clone, Debug, Default)]
pub(super) struct Unit {
    pub(super) arguments: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) working_dir: PathBuf,
}

impl Unit {
    /// `None` on a machine without systemd, or without the unit.
    pub(super) fn load() -> Result<Option<Self>, CommandError> {
        let properties = "--property=ExecStart,Environment,EnvironmentFiles,WorkingDirectory";
        match Command::new("systemctl").args(["show", properties, UNIT]).output() {
            Ok(output) if output.status.success() => Self::parse(&String::from_utf8_lossy(&output.stdout)),
            _ => Ok(None),
        }
    }

    fn parse(shown: &str) -> Result<Option<Self>, CommandError> {
        let values = |name: &'static str| {
            shown.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
        };
        let Some(command) =
            values("ExecStart").find_map(|start| start.split_once("argv[]=")?.1.split(" ; ").next())
        else {
            return Ok(None);
        };
        let dir = values("WorkingDirectory")
            .map(|dir| dir.trim_start_matches('!'))
            .find(|dir| dir.starts_with('/'));
        let mut unit = Self { working_dir: dir.unwrap_or("/").into(), ..Self::default() };
        for pair in values("Environment").flat_map(shlex::Shlex::new) {
            unit.environment
                .extend(pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        for (path, ignores_errors) in
            values("EnvironmentFiles").filter_map(|file| file.rsplit_once(" (ignore_errors="))
        {
            match std::fs::read(path) {
                Ok(bytes) => {
                    unit.environment.extend(parse_environment_file(&String::from_utf8_lossy(&bytes)));
                }
                Err(error) if error.kind() == ErrorKind::NotFound && ignores_errors == "yes)" => {}
                Err(error) => return Err(CommandError::Unit(path.into(), error)),
            }
        }
        unit.arguments = command.split_whitespace().skip(1).flat_map(|word| unit.expand(word)).collect();
        Ok(Some(unit))
    }

    /// A word `$NAME` becomes several words, and `${NAME}` is replaced within a word.
    fn expand(&self, mut word: &str) -> Vec<String> {
        let value = |name: &str| self.environment.get(name).map_or("", String::as_str);
        if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with('{')) {
            return shlex::Shlex::new(value(name)).collect();
        }
        let mut expanded = String::new();
        while let Some((before, (name, after))) =
            word.split_once("${").and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
        {
            expanded.extend([before, value(name)]);
            word = after;
        }
        vec![expanded + word]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_override_the_variables_of_the_unit_and_fill_its_arguments() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "NAME=late\nARGS=--wal-dir '/a b'\n").expect("written");
        let shown = format!(
            "ExecStart={{ path=/usr/bin/kvorum ; argv[]=/usr/bin/kvorum $ARGS $UNSET --name=${{NAME}}-${{SPACED}} ; ignore_errors=no }}\n\
             Environment=NAME=early \"SPACED=x y\"\nEnvironmentFiles={0}.missing (ignore_errors=yes)\nEnvironmentFiles={0} (ignore_errors=no)\n",
            file.path().display()
        );
        let unit = Unit::parse(&shown).expect("readable").expect("a unit");
        assert_eq!(unit.arguments, ["--wal-dir", "/a b", "--name=late-x y"]);
        assert!(Unit::parse(&shown.replace("=yes", "=no")).is_err());
        assert!(Unit::parse("Environment=\nWorkingDirectory=\n").expect("readable").is_none());
    }
}
