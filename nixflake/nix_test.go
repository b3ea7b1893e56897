package nixflake_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// nixRun runs Nix in isolation, without a store, substituters or user configuration.
func nixRun(t testing.TB, nix string, args ...string) ([]byte, string, error) {
	t.Helper()
	home := t.TempDir()
	cmd := exec.Command(nix, args...)
	cmd.Env = append(os.Environ(), "HOME="+home, "NIX_CONF_DIR="+home, "NIX_USER_CONF_FILES=", "NIX_STATE_DIR="+home,
		"NIX_CONFIG=experimental-features = nix-command flakes\nstore = dummy://\nsubstituters =\nflake-registry =\n")
	var out, errs bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errs
	err := cmd.Run()
	return out.Bytes(), errs.String(), err
}

// nixEval evaluates an expression to JSON.
func nixEval(t testing.TB, nix, expr string) []byte {
	t.Helper()
	file := filepath.Join(t.TempDir(), "expr.nix")
	if err := os.WriteFile(file, []byte(expr), 0o644); err != nil {
		t.Fatal(err)
	}
	out, errs, err := nixRun(t, nix, "eval", "--offline", "--impure", "--json", "--file", file)
	if err != nil {
		t.Fatalf("%v\n%s", err, errs)
	}
	return out
}
