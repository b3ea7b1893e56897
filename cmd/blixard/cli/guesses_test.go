package cli

import (
	"bytes"
	"strings"
	"testing"
)

// runOffline runs a command line that needs no cluster, and returns its exit code and all its output.
func runOffline(t *testing.T, line string) (int, string) {
	var out bytes.Buffer
	code := Run(t.Context(), strings.Fields(line), nil, &out, &out)
	return code, out.String()
}

func wantPointers(t *testing.T, adviceByGuess map[string]string) {
	t.Helper()
	for guess, want := range adviceByGuess {
		code, out := runOffline(t, guess)
		_, next, _ := strings.Cut(out, "next:")
		if code == 0 || !strings.Contains(next, want) {
			t.Errorf("%s: exit code %d, want advice with %q:\n%s", guess, code, want, out)
		}
	}
}

func TestOldNamesPointToTheNewOnes(t *testing.T) {
	wantPointers(t, map[string]string{
		"down --keep-vms":                 "blixard node stop",
		"shutdown --cancel":               "blixard node stop-vms",
		"rehearse --lose any":             "blixard cluster rehearse",
		"dev-cluster":                     "blixard cluster dev",
		"debug profile n1":                "blixard node profile",
		"auth can-i edit":                 "blixard user can-i",
		"auth verify":                     "blixard cluster verify-access",
		"schema":                          "blixard vm schema",
		"modules -o dir":                  "blixard vm modules",
		"sim run":                         "blixard-sim",
		"cluster backup file":             "blixard cluster save-state",
		"cluster settings set --lease 9s": "blixard cluster settings update",
		"cluster settings show":           "blixard cluster settings get",
		"cluster pins set":                "blixard cluster pins update",
		"cluster ca show":                 "blixard cluster ca get",
		"user set-role ann editor":        "blixard user update NAME --role",
		"user update ann editor":          "--role",
		"kernel set newest":               "blixard kernel use",
		"address add 192.0.2.50":          "blixard address create",
		"backup run":                      "blixard backup create",
		"disk delete n1/1":                "blixard disk purge",
		"disk rm n1/1":                    "blixard disk purge",
		"vm resize web --memory 1g":       "blixard vm update",
		"vm rm web":                       "blixard vm delete",
		"volume grow data --size 1g":      "blixard volume update",
		"image import app.tar":            "blixard image load -i",
		"vm create web --health agent":    "--liveness",
	})
}

func TestDockersSpellingsPointToTheCommand(t *testing.T) {
	wantPointers(t, map[string]string{
		"info":                     "blixard status",
		"system info":              "blixard status",
		"--server x system prune":  "blixard image prune",
		"update --memory 1g web":   "blixard vm update",
		"container update web":     "blixard vm update",
		"up -d":                    "blixard compose up",
		"down":                     "blixard compose down",
		"network inspect shop":     "blixard network get NAME",
		"network connect shop web": "blixard vm update",
		"network ls -q":            "-o name",
		"node ls --format json":    "-o json",
		"node inspect n1":          "blixard node get",
		"secret inspect key":       "blixard secret list",
		"context show":             "blixard context list",
		"compose top":              "blixard top",
		"compose images":           "blixard images",
		"image build .":            "blixard image load",
		"load ./app.tar":           "-i FILE",
	})
}

func TestGuessesLeadToTheRealName(t *testing.T) {
	wantPointers(t, map[string]string{
		"vm logs web":                "blixard logs",
		"vm top web":                 "blixard top",
		"--server x vm stats":        "blixard stats",
		"vm unpause web":             "blixard vm resume",
		"resume web":                 "blixard vm resume",
		"drain n1":                   "blixard node drain",
		"node top":                   "blixard node stats",
		"node add":                   "blixard node invite",
		"node stop n2":               "blixard node drain",
		"node restore n1":            "blixard node uncordon",
		"token delete 7":             "blixard token revoke",
		"backup update":              "blixard backup enable",
		"vm build web --restart":     "--now",
		"vm rollback web --restart":  "--now",
		"vm create web --port 80:80": "--publish",
		"run --port 80:80 nginx":     "--publish",
		"vm list --restart":          "blixard vm list --help",
		"vm explain web logs":        "blixard vm explain --help",
	})
}

func TestNoGuessIsACommand(t *testing.T) {
	for guess := range guessedCommands {
		if findCommand(guess) != nil {
			t.Errorf("%s exists, so its advice is never shown", guess)
		}
	}
}

func TestNodeStopRefusesAnotherNode(t *testing.T) {
	// If the refusal is lost, the command must not find the node of this machine.
	t.Setenv("BLIXARD_DATA_DIR", t.TempDir())
	t.Setenv("BLIXARD_RUN_DIR", t.TempDir())

	if code, out := runOffline(t, "--context prod node stop"); code == 0 || !strings.Contains(out, "only the node of this machine") {
		t.Errorf("exit code %d: %s", code, out)
	}
}
