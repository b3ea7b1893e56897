package host

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/nix"
)

// With each version of microvm.nix, the hypervisor gets the same devices from its host.
func TestMatrixPins(t *testing.T) {
	wantOutput := map[string][]string{
		"qemu": {
			`ifname=vm-demo.* -netdev tap,\S*ifname=added`,
			`file=\.host-key\.img\S*,read-?only=on`,
			`serial=blixard-agent`,
			`-enable-kvm .*accel=tcg -cpu max`,
			`-qmp unix:qmp,`,
		},
		"cloud-hypervisor": {
			`--net \S*tap=vm-demo tap=added`,
			`path=var\.img\S* \S*path=\.agent\.img,readonly=on \S*path=\.host-key\.img,readonly=on`,
			`--vsock cid=3,socket=notify\.vsock`,
			`virtiofsd --socket-path=\.\w+\.sock `,
			`--fs socket=\.\w+\.sock,tag=store -`,
		},
		"firecracker": {
			`"host_dev_name":"vm-demo".*"host_dev_name":"added"`,
			`\{"cache_type":"Writeback"[^}]*"is_read_only":false[^}]*"path_on_host":"var\.img"`,
			`"is_read_only":true[^}]*"path_on_host":"\.host-key\.img"`,
			`"uds_path":"notify\.vsock"`,
			`--config-file \.firecracker\.json`,
		},
	}

	for _, pin := range []string{"microvm", "microvm-2025", "microvm-2024"} {
		for hypervisor, patterns := range wantOutput {
			t.Run(pin+"/"+hypervisor, func(t *testing.T) {
				guest := evaluateGuest(t, pin, "pin-"+hypervisor)
				config, err := guest.Config.Record(guest.Imports)
				if err != nil || config.MemoryMiB() != 512 || len(config.Volumes) != 1 || len(config.OtherStorage)+len(config.Mounts) > 0 {
					t.Errorf("%v: %v", err, config)
				}

				runner := imitateBuild(t, guest.Derivation)
				if name, err := nix.Hypervisor(runner); name != hypervisor || !nix.ReportsBoot(runner) {
					t.Errorf("the hypervisor is %q (%v), and the guest reports its boot: %t", name, err, nix.ReportsBoot(runner))
				}
				if hypervisor != "cloud-hypervisor" {
					checkFormat(t, runner, "var.img", 64)
				}

				output := startRunner(t, runner, config)
				for _, pattern := range append(patterns, `ip tuntap add name vm-demo mode tap user microvm vnet_hdr`) {
					if !regexp.MustCompile(pattern).MatchString(output) {
						t.Errorf("nothing matches %s in:\n%s", pattern, output)
					}
				}
				// This guest has no PCI bus.
				if regexp.MustCompile(`virtio-balloon[, ]`).MatchString(output) {
					t.Errorf("QEMU would not find a bus for the balloon:\n%s", output)
				}
			})
		}
	}
}

var (
	runnerPart   = regexp.MustCompile(`^/nix/store/\w+-(microvm-|virtiofsd-store|nixos-virtiofsd-|firecracker-nixos\.json)`)
	storeProgram = regexp.MustCompile(`/nix/store/[\w.+-]+/bin/[\w-]+`)
)

// imitateBuild builds a runner and its scripts from their derivations, in a directory that stands for the store.
// Each hypervisor, ip and virtiofsd only prints its arguments. The other programs are those of this machine.
func imitateBuild(t *testing.T, derivation string) (runner string) {
	t.Helper()
	store := t.TempDir()
	relocate := strings.NewReplacer("/nix/store", store).Replace
	query := func(args ...string) string {
		out, _ := exec.Command(os.Getenv("BLIXARD_NIX")+"-store", append([]string{"--query"}, args...)...).Output()
		return strings.TrimSuffix(string(out), "\n") // a missing attribute is empty
	}

	for _, part := range strings.Fields(query("--requisites", derivation)) {
		if !runnerPart.MatchString(part) || !strings.HasSuffix(part, ".drv") {
			continue
		}
		var structured struct {
			Value             json.RawMessage // of Firecracker's configuration
			Text, Destination string          // of each script, since NixOS 26.11
		}
		_ = json.Unmarshal([]byte(query("--binding", "__json", part)), &structured)
		text := query("--binding", "text", part) + structured.Text + string(structured.Value)
		if text == "" {
			continue
		}
		putFile(t, relocate(query("--outputs", part)+query("--binding", "destination", part)+structured.Destination), relocate(text))
		for _, program := range storeProgram.FindAllString(text, -1) {
			imitateProgram(t, relocate(program))
		}
	}

	runner = relocate(query("--outputs", derivation))
	var structured struct{ BuildCommand string }
	_ = json.Unmarshal([]byte(query("--binding", "__json", derivation)), &structured) // empty without structured attributes
	build := exec.Command("bash", "-ec", relocate(query("--binding", "buildCommand", derivation)+structured.BuildCommand))
	build.Env = append(os.Environ(), "out="+runner)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return runner
}

func imitateProgram(t *testing.T, path string) {
	t.Helper()
	name := filepath.Base(path)
	switch name {
	case "bash", "truncate":
		program, err := exec.LookPath(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		_ = os.Symlink(program, path) // several scripts use the program
	case "firecracker":
		putFile(t, path, "#!/bin/sh\necho \"$@\"\ncat \"$2\"\n")
	default:
		putFile(t, path, fmt.Sprintf("#!/bin/sh\necho %s \"$@\"\n", name))
	}
}

// startRunner runs the programs with which a host without KVM starts a runner on a network, and returns their output.
func startRunner(t *testing.T, runner string, config *blixardv1.MicrovmConfig) string {
	t.Helper()
	agent := filepath.Join(t.TempDir(), "blixard-guest")
	putFile(t, agent, "agent")
	host := &microvm.Driver{
		Agent:   agent,
		HasKVM:  func() bool { return false },
		HostKey: func(context.Context, driver.Dir, string) ([]byte, error) { return []byte("key"), nil },
	}
	command, err := host.PrepareCommand(t.Context(), driver.Boot{
		Dir:  driver.Dir{Run: t.TempDir(), State: t.TempDir()},
		NICs: []network.NIC{{Tap: "added", MAC: "02:00:00:00:00:02"}},
		Assignment: &logv1.Assignment{
			Runner: &logv1.Runner{StorePath: runner},
			Spec:   &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Config: config}}},
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	var output strings.Builder
	for _, argv := range slices.Concat(command.Steps.Before, command.Steps.Sidecars, [][]string{command.Argv}) {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir = command.Dir
		cmd.Env = command.Env
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", argv[len(argv)-1], err, out)
		}
		output.Write(out)
	}
	return output.String()
}
