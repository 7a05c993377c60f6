//! A source package that is put together from built files, and what debhelper makes of it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{ensure, Context, Result};

use crate::run;

/// What the packages are made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavour {
    /// Users: compressed.
    Release,
    /// The testbed's guests, which receive and unpack them under emulation: lightly compressed, and
    /// without what has to be compiled there.
    Testbed,
}

/// A `debian` folder, and the files that it packs.
#[derive(Debug)]
pub struct Source {
    flavour: Flavour,
    files: Vec<(PathBuf, String)>,
    texts: Vec<(String, String)>,
    word: Option<(String, String)>,
}

impl Source {
    /// A source that is described by this `debian` folder.
    pub fn new(debian: PathBuf, flavour: Flavour) -> Self {
        Self { flavour, files: vec![(debian, "debian".into())], texts: vec![], word: None }
    }

    /// Adds a file or a folder, at a path below the source's own folder.
    pub fn add(&mut self, from: impl Into<PathBuf>, to: impl Into<String>) {
        self.files.push((from.into(), to.into()));
    }

    /// Adds a file with this text.
    pub fn write(&mut self, to: impl Into<String>, text: impl Into<String>) {
        self.texts.push((to.into(), text.into()));
    }

    /// What it is made of: from where, and to where below the source's own folder.
    pub fn files(&self) -> &[(PathBuf, String)] {
        &self.files
    }

    /// Puts a text for a word in all names and texts of `debian`: a kernel's version, say.
    pub fn replace(&mut self, word: &str, text: &str) {
        self.word = Some((word.to_owned(), text.to_owned()));
    }

    /// What the packages depend on besides the files: who has packed the same files in the same
    /// manner has the same packages.
    pub fn manner(&self) -> Result<String> {
        let mut version = Command::new("dpkg-query");
        version.args(["--show", "--showformat=${Version}", "debhelper"]);
        let debhelper = run::output(&mut version)?;
        let how = include_str!("source.rs");
        Ok(format!("{:?} {:?} {:?} {debhelper} {how}", self.flavour, self.word, self.texts))
    }

    /// Makes the packages in `out` and gives their paths.
    pub fn pack(&self, out: &Path) -> Result<Vec<PathBuf>> {
        // debhelper puts packages beside the source.
        let stage = out.join(format!(".holon-{}", std::process::id()));
        fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;
        fs::create_dir(&stage).with_context(|| format!("create {}", stage.display()))?;
        let made = self.lay_out(&stage).and_then(|()| self.run_rules(&stage));
        fs::remove_dir_all(&stage)?;
        Ok(made?.iter().map(|name| out.join(name)).collect())
    }

    /// Gives the names of the packages.
    fn run_rules(&self, stage: &Path) -> Result<Vec<String>> {
        let mut rules = Command::new("make");
        rules.current_dir(stage).args(["-f", "debian/rules", "binary"]).env("LC_ALL", "C.UTF-8");
        rules.env("DEB_RULES_REQUIRES_ROOT", "no").env("DEB_BUILD_OPTIONS", "noautodbgsym");
        if self.flavour == Flavour::Testbed {
            rules.env("DPKG_DEB_COMPRESSOR_TYPE", "zstd").env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
            rules.env("DEB_BUILD_PROFILES", "pkg.holon.testbed");
        }
        // What is for this program would reach the make that runs the rules.
        rules.env_remove("MAKEFLAGS").env_remove("SOURCE_DATE_EPOCH");
        run::output(&mut rules)?;
        let made = fs::read_to_string(stage.join("debian/files"))?;
        Ok(made.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect())
    }

    fn lay_out(&self, stage: &Path) -> Result<()> {
        for (from, to) in &self.files {
            let to = stage.join(to);
            if let Some(parent) = to.parent() {
                fs::create_dir_all(parent)?;
            }
            // A folder that is there already gets more files.
            let from = if to.is_dir() { from.join(".") } else { from.clone() };
            run::output(Command::new("cp").arg("-RL").arg(&from).arg(&to))?;
        }
        for (to, text) in &self.texts {
            let to = stage.join(to);
            if let Some(parent) = to.parent() {
                fs::create_dir_all(parent)?;
            }
            fs::write(&to, text)?;
        }
        let Some((word, text)) = &self.word else {
            return Ok(());
        };
        for entry in fs::read_dir(stage.join("debian"))?.flatten() {
            let path = entry.path();
            if path.is_file() {
                let replaced = fs::read_to_string(&path)?.replace(word, text);
                fs::write(&path, replaced)?;
                let name = entry.file_name().to_string_lossy().replace(word, text);
                fs::rename(&path, path.with_file_name(name))?;
            }
        }
        Ok(())
    }
}

/// Fails with what to install if debhelper is not there.
pub fn check_host() -> Result<()> {
    let has = |path: &&str| Path::new(path).exists();
    let missing: Vec<_> = HOST.iter().filter(|(path, _)| !has(path)).map(|(_, p)| *p).collect();
    ensure!(
        missing.is_empty(),
        "Debian packages are made with tools that are missing here: `apt install {}`",
        missing.join(" ")
    );
    Ok(())
}

/// What makes packages, and Debian's packages that have it.
pub const HOST: &[(&str, &str)] = &[
    ("/usr/bin/dh", "debhelper"),
    ("/usr/bin/dh_dkms", "dh-dkms"),
    ("/usr/bin/make", "make"),
    ("/usr/bin/strip", "binutils"),
];
