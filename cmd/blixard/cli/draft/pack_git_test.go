package draft

import (
	"os/exec"
	"path/filepath"
	"testing"
)

// An archive can contain a .git, and even a clone can contain a directory that git takes for a repository.
func TestPackRunsNoCommandOfTheRepository(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("there is no git")
	}
	t.Setenv("GIT_NO_LAZY_FETCH", "0")

	for name, script := range map[string]string{
		"a monitor of the file system": `git config core.fsmonitor "$ATTACK"`,
		"a repository without .git": `
			git config core.fsmonitor "$ATTACK"
			git config core.worktree .
			mv .git/* . && rmdir .git`,
		"a partial clone that lacks its .gitignore": `
			git update-index --add --cacheinfo 100644,$(echo missing | git hash-object --stdin),.gitignore
			git update-index --skip-worktree .gitignore
			git config remote.origin.url .
			git config remote.origin.promisor true
			git config protocol.file.allow always
			git config remote.origin.uploadpack "$ATTACK"`,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			trace := filepath.Join(t.TempDir(), "ran")
			prepare := exec.Command("sh", "-ec", "git init -q; echo '{ }' | tee new.nix >flake.nix; git add flake.nix\n"+script)
			prepare.Dir = dir
			prepare.Env = append(prepare.Environ(), "ATTACK=touch "+trace+"; false")
			if out, err := prepare.CombinedOutput(); err != nil || fileExists(trace) {
				t.Fatalf("prepare the repository: %v\n%s", err, out)
			}

			if _, _, err := packedNames(t, flakeRef(dir, "")); err != nil {
				t.Error(err)
			}
			if fileExists(trace) {
				t.Error("the command in the repository's configuration has run")
			}
		})
	}
}
