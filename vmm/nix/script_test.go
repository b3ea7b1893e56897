package nix

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

// Before March 2026, a runner of microvm.nix does not state its hypervisor.
func TestOldRunnerIsRecognizedByItsScript(t *testing.T) {
	for name, c := range map[string]struct{ script, fact, want string }{
		"QEMU":                {script: `exec -a "microvm@a" /nix/store/x-qemu/bin/qemu-system-aarch64 -name a`, want: "qemu <nil>"},
		"a quoted program":    {script: `exec '/nix/store/x/bin/cloud-hypervisor' '--cpus' 'boot=1'`, want: "cloud-hypervisor <nil>"},
		"an earlier exec":     {script: "exec 3<>/dev/tap1\nexec  /nix/store/x/bin/firecracker --api-sock a", want: "firecracker <nil>"},
		"another hypervisor":  {script: "exec /nix/store/x/bin/crosvm run", want: `it is for "crosvm"`},
		"no hypervisor":       {script: "echo", want: "can't find its hypervisor"},
		"a tap without setup": {script: "exec /nix/store/x/bin/firecracker -", fact: "tap-interfaces", want: "nix flake update microvm"},
	} {
		files := fstest.MapFS{"bin/microvm-run": {Data: []byte("#!/bin/sh\n" + c.script + "\n"), Mode: 0o755}}
		if c.fact != "" {
			files["share/microvm/"+c.fact] = &fstest.MapFile{}
		}
		runner := filepath.Join(t.TempDir(), "runner")
		if err := os.CopyFS(runner, files); err != nil {
			t.Fatal(err)
		}

		hypervisor, err := checkRunner(runner)
		if got := fmt.Sprintf("%s %v", hypervisor, err); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestOnlyAVolumeCountsAsBypassingTheCache(t *testing.T) {
	for drive, want := range map[string]bool{
		"id=store,format=raw,read-only=on,file=/nix/store/x,if=none,cache=none": false,
		"id=vda,format=raw,file=a.img,if=none,cache=none,read-only=off":         true,
		"id=vda,format=raw,file=a.img,if=none,read-only=off":                    false,
	} {
		script := "#!/bin/sh\nexec /nix/store/x/bin/qemu-system-x86_64 -drive '" + drive + "'\n"
		runner := filepath.Join(t.TempDir(), "runner")
		if err := os.CopyFS(runner, fstest.MapFS{"bin/microvm-run": {Data: []byte(script)}}); err != nil {
			t.Fatal(err)
		}
		if got := BypassesCache(runner); got != want {
			t.Errorf("%s: got %t", drive, got)
		}
	}
}
