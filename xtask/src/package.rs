//! Packages of the binary for Linux: a Debian package, an archive, wheels, and their checksums.
//!
//! The files besides the binary are in `packaging/`, whose script `check` installs and tries the
//! result. Needs `strip`, `tar`, `gzip`, `sha256sum`, `dpkg-deb`, and Python with pip.

mod notices;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use kiva_launcher::output;

use crate::{compat, dist};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Documents in both packages, which keep their paths so that their links work.
const DOCUMENTS: [&str; 5] = ["README.md", "CHANGELOG.md", "LICENSE", "config", "docs"];

/// Files of the Debian package besides binary and documents: source in `packaging/`, and place.
const DEBIAN_FILES: [(&str, &str); 6] = [
    ("debian", "DEBIAN"),
    ("etc", "etc/kiva"),
    ("systemd/kiva-scheduler.service", "usr/lib/systemd/system/kiva-scheduler.service"),
    ("systemd/kiva-store.service", "usr/lib/systemd/system/kiva-store.service"),
    ("systemd/sysusers.conf", "usr/lib/sysusers.d/kiva.conf"),
    ("../LICENSE", "usr/share/doc/kiva/copyright"),
];

/// Shells, and the places of their completion scripts below `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/kiva"),
    ("fish", "fish/vendor_completions.d/kiva.fish"),
    ("zsh", "zsh/vendor-completions/_kiva"),
];

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Output directory [default: target/packages]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Level of gzip
    #[arg(long, default_value_t = 9)]
    compression: u8,
    #[command(flatten)]
    binary: dist::BinaryArg,
}

/// Machines that a binary runs on.
#[derive(PartialEq, Debug)]
struct Platform {
    /// Processor, as Rust and as Debian name it.
    processor: (&'static str, &'static str),
    /// Minor version of the oldest glibc 2 with all symbols of the binary.
    glibc: u32,
}

impl Platform {
    fn of(binary: &[u8]) -> Result<Self> {
        let processor = match binary.get(18..20).filter(|_| binary.starts_with(b"\x7fELF")) {
            Some([0x3e, 0]) => ("x86_64", "amd64"),
            Some([0xb7, 0]) => ("aarch64", "arm64"),
            _ => bail!("the binary is not for Linux on x86-64 or AArch64"),
        };
        // Dynamic symbols and their versions come before the code.
        let head = &binary[..binary.len().min(1 << 20)];
        let minors = head.split(|byte| *byte == 0).filter_map(|name| {
            let version = std::str::from_utf8(name.strip_prefix(b"GLIBC_2.")?).ok()?;
            version.split('.').next()?.parse().ok()
        });
        Ok(Self { processor, glibc: minors.max().context("the binary does not use glibc")? })
    }
}

/// Builds the packages, and prints their paths.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = plan.binary.or_built(root)?;
    let out = match &plan.out {
        Some(out) => std::path::absolute(out)?,
        None => compat::target_dir(root)?.join("packages"),
    };
    let stage = out.join(".stage");
    if stage.exists() {
        fs::remove_dir_all(&stage)?;
    }
    fs::create_dir_all(&stage)?;
    // Names of functions stay, for backtraces.
    let stripped = stage.join("kiva");
    output(Command::new("strip").arg("--strip-debug").arg("-o").arg(&stripped).arg(&binary))?;
    let platform = Platform::of(&fs::read(&stripped)?)?;
    let notices = notices::of_binary(root, &format!("{}-unknown-linux-gnu", platform.processor.0))?;
    let packer = Packer { root, out: &out, stage: &stage, platform, notices, plan };
    let mut names = vec![packer.debian()?, packer.archive()?];
    if output(Command::new("python3").args(["-m", "pip", "--version"])).is_ok() {
        names.extend([packer.server_wheel()?, packer.client_wheel()?]);
    } else {
        println!("no wheels: they need Python 3.11 with pip");
    }
    let sums = output(Command::new("sha256sum").args(&names).current_dir(&out))?;
    fs::write(out.join("SHA256SUMS"), sums)?;
    fs::remove_dir_all(&stage)?;
    for name in names.iter().map(String::as_str).chain(["SHA256SUMS"]) {
        println!("{}", out.join(name).display());
    }
    Ok(true)
}

/// Packages a binary in `folder`, and returns the one from the unpacked archive.
pub(crate) fn packaged(root: &Path, binary: &Path, folder: &Path) -> Result<PathBuf> {
    let flags = ["package".as_ref(), "--binary".as_ref(), binary, "--out".as_ref(), folder];
    run(root, &clap::Parser::try_parse_from(flags)?)?;
    let archive = format!("kiva-{VERSION}-{}-linux.tar.gz", std::env::consts::ARCH);
    let unpack = ["--extract", "--strip-components=1", "--file", &archive];
    output(Command::new("tar").args(unpack).current_dir(folder))?;
    Ok(folder.join("kiva"))
}

/// Input of all packages.
struct Packer<'a> {
    root: &'a Path,
    out: &'a Path,
    /// Temporary folder, with the stripped binary.
    stage: &'a Path,
    platform: Platform,
    /// Licenses of the dependencies.
    notices: String,
    plan: &'a Plan,
}

impl Packer<'_> {
    /// Builds the Debian package, and returns its name.
    fn debian(&self) -> Result<String> {
        let tree = self.stage.join("debian");
        let architecture = self.platform.processor.1;
        self.copy_documents(&tree.join("usr/share/doc/kiva"))?;
        copy(&self.stage.join("kiva"), &tree.join("usr/bin/kiva"))?;
        for (source, place) in DEBIAN_FILES {
            copy(&self.root.join("packaging").join(source), &tree.join(place))?;
        }
        self.write_manuals(&tree.join("usr/share"))?;
        let maintainer = maintainer();
        self.write_changelog(&tree.join("usr/share/doc/kiva/changelog"), &maintainer)?;
        let size = output(Command::new("du").args(["-sk", "--apparent-size"]).arg(&tree))?;
        let control = tree.join("DEBIAN/control");
        let fields = fs::read_to_string(&control)?
            .replace("@VERSION@", VERSION)
            .replace("@MAINTAINER@", &maintainer)
            .replace("@ARCHITECTURE@", architecture)
            .replace("@KIBIBYTES@", size.split_whitespace().next().unwrap_or_default())
            .replace("@GLIBC@", &format!("2.{}", self.platform.glibc));
        fs::write(control, fields)?;
        set_modes(&tree)?;
        let name = format!("kiva_{VERSION}_{architecture}.deb");
        let level = format!("-z{}", self.plan.compression);
        let flags = ["--root-owner-group", "-Zgzip", &level, "--build"];
        output(Command::new("dpkg-deb").args(flags).arg(&tree).arg(self.out.join(&name)))?;
        Ok(name)
    }

    /// Writes the compressed changelog that Debian's policy demands.
    fn write_changelog(&self, path: &Path, maintainer: &str) -> Result<()> {
        let changes = self.root.join("CHANGELOG.md");
        let date = output(Command::new("date").args(["-R", "-u", "-r"]).arg(changes))?;
        let entry = format!(
            "kiva ({VERSION}) unstable; urgency=medium\n\n  * See CHANGELOG.md in this \
             directory.\n\n -- {maintainer}  {date}"
        );
        fs::write(path, entry)?;
        output(Command::new("gzip").args(["-9", "-n"]).arg(path)).map(drop)
    }

    /// Builds the archive, which is also the context of the container file, and returns its name.
    fn archive(&self) -> Result<String> {
        let folder = format!("kiva-{VERSION}-{}-linux", self.platform.processor.0);
        let tree = self.stage.join(&folder);
        self.copy_documents(&tree)?;
        copy(&self.stage.join("kiva"), &tree.join("kiva"))?;
        for name in ["Containerfile", "etc", "systemd"] {
            copy(&self.root.join("packaging").join(name), &tree.join(name))?;
        }
        self.write_manuals(&tree.join("share"))?;
        fs::create_dir(tree.join("data"))?;
        set_modes(&tree)?;
        let name = format!("{folder}.tar.gz");
        let gzip = format!("--use-compress-program=gzip -n -{}", self.plan.compression);
        let flags = ["--create", "--sort=name", "--owner=root:0", "--group=root:0", &gzip, "-f"];
        let file = self.out.join(&name);
        output(Command::new("tar").args(flags).arg(file).arg(folder).current_dir(self.stage))?;
        Ok(name)
    }

    /// Builds the wheel with the binary, and returns its name.
    fn server_wheel(&self) -> Result<String> {
        let Platform { processor: (processor, _), glibc } = self.platform;
        let notices = self.stage.join("THIRD-PARTY-LICENSES");
        fs::write(&notices, &self.notices)?;
        let mut pack = Command::new("python3");
        pack.arg(self.root.join("packaging/server_wheel.py"));
        pack.args([VERSION, &format!("manylinux_2_{glibc}_{processor}")]).arg(self.out);
        pack.args([self.stage.join("kiva"), self.root.join("LICENSE"), notices]);
        Ok(output(&mut pack)?.trim().to_owned())
    }

    /// Builds the wheel of the Python client, and returns its name.
    fn client_wheel(&self) -> Result<String> {
        let pip = ["-m", "pip", "wheel", "--no-deps", "./clients/python", "--wheel-dir"];
        output(Command::new("python3").args(pip).arg(self.out).current_dir(self.root))?;
        Ok(format!("kiva_client-{VERSION}-py3-none-any.whl"))
    }

    /// Lets the binary write its manual pages and completion scripts, if it runs on this machine.
    fn write_manuals(&self, share: &Path) -> Result<()> {
        if self.platform.processor.0 != std::env::consts::ARCH {
            println!("no manual pages and completion: the binary is for another processor");
            return Ok(());
        }
        let kiva = || Command::new(self.stage.join("kiva"));
        let pages = share.join("man/man1");
        output(kiva().arg("man").arg(&pages))?;
        output(Command::new("gzip").args(["-9", "-n", "-r"]).arg(pages))?;
        for (shell, place) in COMPLETIONS {
            let script = self.stage.join(shell);
            fs::write(&script, output(kiva().args(["completion", shell]))?)?;
            copy(&script, &share.join(place))?;
        }
        Ok(())
    }

    fn copy_documents(&self, to: &Path) -> Result<()> {
        DOCUMENTS.iter().try_for_each(|name| copy(&self.root.join(name), &to.join(name)))?;
        Ok(fs::write(to.join("THIRD-PARTY-LICENSES"), &self.notices)?)
    }
}

/// Returns name and mail address of whoever builds the package, from the variables of Debian's
/// tools.
fn maintainer() -> String {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let name = variable("DEBFULLNAME").unwrap_or_else(|| "The Kiva maintainers".to_owned());
    let address = variable("DEBEMAIL").unwrap_or_else(|| "root@localhost".to_owned());
    format!("{name} <{address}>")
}

/// Copies a file or a folder, and creates the folders above its new place.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a place in a package has a folder")?)?;
    output(Command::new("cp").arg("-RT").arg(from).arg(to)).map(drop)
}

/// Makes the modes independent of the umask of the build.
fn set_modes(tree: &Path) -> Result<()> {
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX,a-s"]).arg(tree)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_platform_is_read_from_the_binary() {
        let versions = b"\xb7\0GLIBC_2.2.5\0GLIBC_2.34\0GLIBC_2.9\0GCC_4.2.0\0";
        let binary = [&b"\x7fELF"[..], &[0; 14], versions].concat();
        let expected = Platform { processor: ("aarch64", "arm64"), glibc: 34 };
        assert_eq!(Platform::of(&binary).unwrap(), expected);
        assert!(Platform::of(&binary[1..]).is_err());
    }
}
