# The Homebrew formula of the client. `cargo xtask dist` generates it for each release.
class Swarmlite < Formula
  desc "Client for Swarmlite, a container orchestrator compatible with Docker Swarm"
  homepage "@HOMEPAGE@"
  version "@VERSION@"
  license "Apache-2.0"

@DOWNLOADS@
  def install
    bin.install "swarmlite"
    doc.install "THIRD-PARTY-LICENSES"
    generate_completions_from_executable(bin/"swarmlite", "completion")
    man1.mkpath
    system bin/"swarmlite", "man", man1
  end

  test do
    assert_equal "swarmlite #{version}", shell_output("#{bin}/swarmlite --version").strip
  end
end
