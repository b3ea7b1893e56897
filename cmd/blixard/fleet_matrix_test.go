package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// runMatrixNix runs the Nix of scripts/nix-matrix.
func runMatrixNix(t *testing.T, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.Command(os.Getenv("BLIXARD_NIX"), append([]string{"--offline"}, args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("nix %v: %v\n%s", args, err, lastBytes(stderr.String(), 3000))
	}
	return out
}

func putFile(t *testing.T, path, content string) {
	t.Helper()
	if err := daemon.WriteFile(path, []byte(content), 0o755); err != nil {
		t.Fatal(err)
	}
}

// writeFleetFlake returns a directory with testdata/fleet-flake and the real inputs.
func writeFleetFlake(t *testing.T) string {
	work := os.Getenv("BLIXARD_NIX_WORK")
	if work == "" {
		t.Skip("scripts/nix-matrix runs this test")
	}
	read := func(path string) string {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	text := regexp.MustCompile(`@[a-z-]+@`).ReplaceAllStringFunc(read(testdata+"/fleet-flake/flake.nix"), func(name string) string {
		if name == "@blixard@" {
			return "path:" + strings.TrimSpace(string(runMatrixNix(t, "store", "add", "--name", "source", "../../nixflake/modules")))
		}
		return "path:" + strings.TrimSpace(read(filepath.Join(work, strings.Trim(name, "@")+".store-path")))
	})
	dir := t.TempDir()
	putFile(t, dir+"/flake.nix", text)
	runMatrixNix(t, "flake", "lock", "path:"+dir)
	return dir
}

func TestMatrixFleet(t *testing.T) {
	dir := writeFleetFlake(t)
	local, err := openLocalNix(os.Getenv("BLIXARD_NIX"))
	if err != nil {
		t.Fatal(err)
	}
	defer local.close()
	e, err := (&DeployCmd{Flake: dir}).evaluateFlake(&session{ctx: t.Context()}, local)
	if err != nil || e.fleet != "shop" || len(e.vms) != 3 {
		t.Fatalf("the fleet %q has %d VMs: %v", e.fleet, len(e.vms), err)
	}
	if !slices.ContainsFunc(e.vms[2].BuildInputs, func(p string) bool { return strings.HasPrefix(p, "nginx 1.") }) {
		t.Errorf("web is built from %q", e.vms[2].BuildInputs)
	}

	// The flake that a host builds accepts the evaluated values.
	mail, _ := resource.SpecRecord(e.vms[1].Spec, false)
	mail.GetFlake().From = &logv1.Flake_Ref{Ref: "path:" + dir}
	files, err := nixflake.Render("c", nixflake.VM{Name: "mail", Spec: mail}, nixflake.Pins{})
	if err != nil {
		t.Fatal(err)
	}
	rendered := t.TempDir()
	for _, f := range files {
		putFile(t, filepath.Join(rendered, f.Path), f.Text)
	}
	if path := runMatrixNix(t, "eval", "--raw", "path:"+rendered+"#mail.outPath"); string(path) != mail.GetFlake().StorePath {
		t.Errorf("a host would build %s, and the plan has %s", path, mail.GetFlake().StorePath)
	}

	for i, text := range []string{
		`flake { attribute: "db" config { hypervisor: HYPERVISOR_FIRECRACKER vcpus: 1 memory_bytes: 0x30000000 disk_bytes: 0x80000000 } }`,
		`flake { attribute: "nixosConfigurations.host.config.microvm.vms.mail" config { hypervisor: HYPERVISOR_QEMU vcpus: 1 memory_bytes: 0x20000000
			host_paths: "/srv/mail" ports { host_port: 2525 guest_port: 25 protocol: PROTOCOL_TCP } } }`,
		`flake { attribute: "web" config { hypervisor: HYPERVISOR_CLOUD_HYPERVISOR vcpus: 2 memory_bytes: 0x40000000 host_interfaces: ["vm-web", "vm-web2"] } }
			require { key: "zone" value: "a" } health { tcp { host: "10.0.0.5" port: 80 } interval { seconds: 5 } }`,
	} {
		got, want := e.vms[i].Spec, &blixardv1.VMSpec{}
		got.GetFlake().From, got.GetFlake().StorePath = nil, ""
		if err := prototext.Unmarshal([]byte(text), want); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s has %v, want %v (%v)", e.vms[i].Name, got, want, err)
		}
	}
	_, err = (&DeployCmd{Flake: dir + "#failing.typo"}).evaluateFlake(&session{ctx: t.Context()}, local)
	if want := "the evaluation of the VM typo failed: Failed assertions: - the port is missing"; err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("%v, want %s", err, want)
	}
}

// supervisordConfig returns microvm.nix's configuration for the share of the VM mail, with other commands.
func supervisordConfig(t *testing.T, host, virtiofsd string) string {
	context := runMatrixNix(t, "eval", "--raw", host+".microvm.vms.mail.config.config.microvm.binScripts.virtiofsd-run",
		"--apply", "s: toString (builtins.attrNames (builtins.getContext s))")
	path := regexp.MustCompile(`\S+supervisord\.conf\.drv`).FindString(string(context))
	var shown map[string]struct{ Env map[string]string }
	if err := json.Unmarshal(runMatrixNix(t, "derivation", "show", path+"^*"), &shown); err != nil {
		t.Fatal(err)
	}
	attributes := struct{ Text string }{shown[path].Env["text"]}
	if err := json.Unmarshal([]byte(cmp.Or(shown[path].Env["__json"], "{}")), &attributes); err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`command=\S+-virtiofsd-data`).ReplaceAllLiteralString(attributes.Text, "command="+virtiofsd)
	return regexp.MustCompile(`command=\S+-event-handler`).ReplaceAllLiteralString(text, "command=sleep infinity")
}

// The test has no systemd, so it creates the mount namespace of the unit itself.
func TestMatrixHostUnitServesAShare(t *testing.T) {
	host := "path:" + writeFleetFlake(t) + "#nixosConfigurations.host.config"
	var unit struct {
		User, ProtectSystem, Text string
		ReadWritePaths, Trusted   []string
	}
	if err := json.Unmarshal(runMatrixNix(t, "eval", "--json", host, "--apply",
		`c: c.systemd.services.blixard.serviceConfig // { Text = c.systemd.units."blixard.service".text; Trusted = c.nix.settings.trusted-users; Group = c.users.users.microvm.group; }`), &unit); err != nil {
		t.Fatal(err)
	}
	if unit.User != "" || unit.ProtectSystem != "strict" || slices.Contains(unit.Trusted, "microvm") ||
		!strings.Contains(unit.Text, "-openssh-") || !strings.Contains(unit.Text, "char-macvtap") || strings.Contains(unit.Text, "CapabilityBoundingSet") {
		t.Fatalf("%+v", unit)
	}
	const virtiofsd, microvm = "/usr/lib/qemu/virtiofsd", 64123
	supervisord, err := exec.LookPath("supervisord")
	if err != nil || os.Geteuid() != 0 || !fileExists(virtiofsd) {
		t.Skip("the rest needs root, supervisord and " + virtiofsd)
	}
	dir := t.TempDir()
	config := supervisordConfig(t, host, virtiofsd+" --socket-path=share.sock --socket-group=kvm -o source=/srv/mail -o sandbox=chroot")
	t.Log(config)
	putFile(t, dir+"/supervisord.conf", config)
	putFile(t, dir+"/virtiofsd-run", "#!/bin/sh\nexec "+supervisord+" --configuration "+dir+"/supervisord.conf\n")
	putFile(t, dir+"/srv/mail/note-of-the-host", "hello")
	putFile(t, dir+"/passwd", fmt.Sprintf("root:x:0:0::/root:/bin/sh\nmicrovm:x:%[1]d:%[1]d::/:/bin/false\n", microvm))
	putFile(t, dir+"/group", fmt.Sprintf("root:x:0:\nkvm:x:%d:\n", microvm))
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	c := startNixCluster(t, 1, func(o *options) {
		flags, change := o.flags, o.change
		o.flags = func(i int) []string { return append(flags(i), "--allow-path", "/srv/mail") }
		o.change = func(i int, n *Node) {
			change(i, n)
			script := fmt.Sprintf("set -e; umask 027; mount --bind %[1]s/passwd /etc/passwd; mount --bind %[1]s/group /etc/group; mount --bind %[1]s/srv /srv; ", dir)
			for _, path := range append(unit.ReadWritePaths, "/tmp", filepath.Dir(dir), n.RunAt) {
				script += fmt.Sprintf("mount --bind %[1]s %[1]s; ", strings.TrimPrefix(path, "-"))
			}
			script += `mount -t tmpfs none /run; ` // QEMU's virtiofsd has its PID file there
			script += `mount -o remount,bind,ro /srv; mount -o remount,bind,ro /; exec "$@"`
			n.wrapper = []string{"unshare", "--mount", "--propagation", "private", "/bin/sh", "-c", script, "sh"}
		}
	})
	lines := append(bootingLines(t), `append="$append blixard.share=data"`, "share=/srv/mail", "virtiofsd="+dir+"/virtiofsd-run", "disk=16", "hostkey=yes")
	c.Must("--timeout", "180s", "vm", "create", "mail", "--memory", "192", "--flake", c.writeFlake("one", lines...))
	c.awaitBoots("mail", "mail-one", 1)
	if console := c.Must("vm", "logs", "mail"); !fileExists(dir+"/srv/mail/note-of-the-guest") || !strings.Contains(console, "host key has the hash") {
		t.Errorf("the guest has not written to its share, or has no key:\n%s", console)
	}
	vm, _ := c.VM("mail")
	if st, err := os.Stat(filepath.Join(c.Node(1).Data, "host", "vms", vm.Uid, "vm", "data.img")); err != nil || st.Sys().(*syscall.Stat_t).Uid != microvm {
		t.Errorf("the runner has not created its disk as the user microvm (%v)", err)
	}
}
