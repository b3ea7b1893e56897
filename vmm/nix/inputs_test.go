package nix

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// Each input is refused by default, and works after the operator has allowed it.
func TestFlakesGetOnlyAllowedInputs(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	if !hasLandlock() {
		t.Skip("the kernel lacks Landlock")
	}
	h.cfg.Path = filepath.Dir(testtier.Nix(t))
	h.cfg.LimitInputs = true
	h.cfg.Env = append(h.cfg.Env, "GIT_SSH_COMMAND=ssh -o BatchMode=yes")
	secret := filepath.Join(h.dir, "tls")
	public := t.TempDir()
	script := `command -v ssh; mkdir $0; cd $0; echo private >key; git init -qb main; git add key
		git -c user.name=a -c user.email=a@b commit -qm key; git update-server-info; ln -s $0 $1/link; mkdir $1/flake $1/locked
		echo '{ inputs.x = { url = "path:'$0'"; flake = false; }; outputs = { x, ... }: { inherit x; }; }' | tee $1/flake/flake.nix $1/locked/flake.nix`
	if out, err := exec.Command("sh", "-ec", script, secret, public).CombinedOutput(); err != nil {
		t.Skipf("Git and SSH are required: %v: %s", err, out)
	}
	newHost(t).runNix("nix", "flake", "lock", "path:"+public+"/locked") // with another store

	var connections atomic.Int32
	internal := httptest.NewUnstartedServer(http.FileServer(http.Dir(secret)))
	internal.Config.ConnState = func(net.Conn, http.ConnState) { connections.Add(1) }
	internal.Start()
	defer internal.Close()
	redirect := httptest.NewServer(http.RedirectHandler(internal.URL+"/key", http.StatusFound))
	defer redirect.Close()
	address := internal.Listener.Addr().String()
	named := strings.Replace(address, "127.0.0.1", "localhost", 1)

	h.cfg.Inputs = []string{public, redirect.Listener.Addr().String()}
	b := h.openBuilder()
	request := func(urls ...string) Request {
		var inputs, used string
		for i, url := range urls {
			inputs += fmt.Sprintf("inputs.i%d = { url = %q; flake = %t; };", i, url, strings.HasPrefix(url, "path:"+public))
			used += fmt.Sprintf("${inputs.i%[1]d.x or inputs.i%[1]d}", i)
		}
		return requestOf(t, "1-7", "web", `{ `+inputs+` outputs = inputs: { packages.x86_64-linux.web = derivation {
			name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ ./build.sh ]; used = "`+used+`"; }; }; }`, runnerScript)
	}
	urls := []string{
		"git+ssh://" + address + "/repo?ref=main",
		"path:" + secret, "file://" + secret + "/key", "git+file://" + secret, "file:///proc/self/root" + secret + "/key",
		"file://" + public + "/link/key", "path:" + public + "/flake", "path:" + public + "/locked",
		"http://" + named + "/key", redirect.URL + "/moved", "git+" + internal.URL + "/.git?ref=main",
	}
	for _, url := range urls {
		if _, err := b.Build(t.Context(), request(url)); err == nil || !strings.Contains(err.Error(), "--allow-input") {
			t.Errorf("%s: %v", url, err)
		}
	}
	if _, err := b.Evaluate(t.Context(), &blixardv1.EvaluateFlakeRequest{Ref: internal.URL + "/flake.tar"}, nil); err == nil || !strings.Contains(err.Error(), "--allow-input "+address) {
		t.Errorf("an internal flake: %v", err)
	}
	copies, _ := filepath.Glob(filepath.Join(h.store, "*", "key"))
	if left, _ := os.ReadDir(b.workRoot()); connections.Load() > 0 || len(copies)+len(left) > 0 {
		t.Fatalf("%d connections; files %v, %v", connections.Load(), copies, left)
	}

	b.cfg.Inputs = append(b.cfg.Inputs, secret, address, named)
	if _, err := b.Build(t.Context(), request(urls[0])); connections.Load() == 0 {
		t.Errorf("SSH has not reached the server: %v", err)
	}
	mustBuild(t, b, request(urls[1:]...))
}

func TestOnlyRefusedInputsGetTheAdviceToAllowThem(t *testing.T) {
	for output, want := range map[string]bool{
		"error: opening directory '/srv/nix/flake': Permission denied":                              true,
		"at /nix/store/abc-source/flake.nix:1:\nerror: opening file '/etc/key': Permission denied":  true,
		`error: creating directory "/nix/store": Permission denied`:                                 false,
		"error: cannot connect to socket at '/nix/var/nix/daemon-socket/socket': Permission denied": false,
		"git@example.org: Permission denied (publickey).":                                           false,
	} {
		if err := explainConfinement(errors.New(output), ""); strings.Contains(err.Error(), "--allow-input") != want {
			t.Errorf("want the advice: %t, got: %v", want, err)
		}
	}
}

// withoutNixDir runs its arguments in the directory $0 as the root, with all directories of the machine except /nix.
const withoutNixDir = `mount -t tmpfs tmpfs "$0"
for dir in /*/; do
	[ "$dir" = /nix/ ] || { mkdir "$0$dir"; mount --rbind "$dir" "$0$dir"; }
done
exec chroot "$0" "$@"`

func TestFirstEvaluationCreatesTheStore(t *testing.T) {
	t.Parallel()
	const insideVariable = "BLIXARD_TEST_WITHOUT_NIX_DIR"
	program, _ := filepath.EvalSymlinks(testtier.Nix(t))
	if os.Getenv(insideVariable) == "" {
		canMount := exec.Command("unshare", "--mount", "true").Run() == nil
		if !canMount || !hasLandlock() || strings.HasPrefix(program, "/nix/") {
			t.Skip("root, Landlock, and a Nix outside of /nix are required")
		}

		self, _ := os.Executable()
		cmd := exec.Command("unshare", "--mount", "sh", "-ec", withoutNixDir, t.TempDir(), self, "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), insideVariable+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}

	h := newHost(t)
	h.cfg.Path = filepath.Dir(testtier.Nix(t))
	h.cfg.LimitInputs = true
	h.cfg.Env = slices.DeleteFunc(h.cfg.Env, func(entry string) bool {
		return strings.HasPrefix(entry, "NIX_STORE_DIR=") || strings.HasPrefix(entry, "NIX_STATE_DIR=")
	})
	mustBuild(t, h.openBuilder(), requestOf(t, "1-7", "web", `{ outputs = _: { packages.x86_64-linux.web = derivation {
		name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ ./build.sh ]; }; }; }`, runnerScript))
}
