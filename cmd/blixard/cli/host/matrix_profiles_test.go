package host

import (
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/hex"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// The script of the profile runs on a database in which Grafana has stored the password admin.
func TestMatrixGrafanaLosesItsKnownPassword(t *testing.T) {
	const (
		salt        = "salt012345"
		chosenHash  = "0123"
		stateOfUnit = "/var/lib/monitoring"
	)
	root, _ := filepath.Abs(repository)
	var script string
	evaluateJSON(t, &script, "--impure", "--expr", `(import "${builtins.storePath `+matrixInput(t, "nixpkgs")+`}/nixos/lib/eval-config.nix" {
		system = "x86_64-linux";
		modules = [ "${builtins.storePath `+matrixInput(t, "microvm")+`}/nixos-modules/microvm"
			`+root+`/nixflake/modules/core/microvm.nix `+root+`/nixflake/modules/profiles/monitoring.nix ];
	}).config.systemd.services.grafana-secret.script`)
	sqlite := testtier.Program(t, "sqlite3")

	for name, stored := range map[string]string{"the default is replaced": grafanaHash(t, "admin", salt), "a chosen one stays": chosenHash} {
		t.Run(name, func(t *testing.T) {
			state := t.TempDir()
			database := state + "/grafana/data/grafana.db"
			putFile(t, database, "")
			run := func(program string, args ...string) string {
				out, err := exec.Command(program, args...).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v\n%s", program, err, out)
				}
				return strings.TrimSpace(string(out))
			}
			run(sqlite, database, "CREATE TABLE user (id, salt, password); INSERT INTO user VALUES (1, '"+salt+"', '"+stored+"')")

			local := strings.NewReplacer(stateOfUnit, state, "chown grafana", "true").Replace(script)
			run("bash", "-ec", local)
			password := run("cat", state+"/grafana-password")
			run("bash", "-ec", local) // the next boot

			want := chosenHash
			if stored != chosenHash {
				want = grafanaHash(t, password, salt)
			}
			if got := run(sqlite, database, "SELECT password FROM user"); got != want || len(password) < 32 {
				t.Errorf("the password is %q, and the database has %s, want %s", password, got, want)
			}
			if now := run("cat", state+"/grafana-password"); now != password {
				t.Errorf("the second boot has changed the password from %s to %s", password, now)
			}
		})
	}
}

func grafanaHash(t *testing.T, password, salt string) string {
	t.Helper()
	key, err := pbkdf2.Key(sha256.New, password, []byte(salt), 10000, 50)
	if err != nil {
		t.Fatal(err)
	}
	return hex.EncodeToString(key)
}
