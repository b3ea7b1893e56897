package e2e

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

	"github.com/blixard/blixard/vmm/nix"
)

// runMatrixNix runs the Nix of scripts/nix-matrix.
func runMatrixNix(t *testing.T, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.Command(os.Getenv("BLIXARD_NIX"), append([]string{"--offline"}, args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("nix %v: %v\n%s", args, err, &stderr)
	}
	return out
}

// writeProjectFlake returns a directory with testdata/project-flake and the real inputs.
func writeProjectFlake(t *testing.T) string {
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
	text := regexp.MustCompile(`@[a-z-]+@`).ReplaceAllStringFunc(read("../../../testdata/project-flake/flake.nix"), func(name string) string {
		if name == "@blixard@" {
			return "path:" + strings.TrimSpace(string(runMatrixNix(t, "store", "add", "--name", "source", "../../../nixflake/modules")))
		}
		return "path:" + strings.TrimSpace(read(filepath.Join(work, strings.Trim(name, "@")+".store-path")))
	})
	dir := t.TempDir()
	putFile(t, dir+"/flake.nix", text)
	runMatrixNix(t, "flake", "lock", "path:"+dir)
	return dir
}

// The host finds virtiofsd in the configuration that microvm.nix writes for supervisord.
func TestMatrixShareServersAreFound(t *testing.T) {
	var script struct {
		Text    string
		Context []string
	}
	if err := json.Unmarshal(runMatrixNix(t, "eval", "--json",
		"path:"+writeProjectFlake(t)+"#nixosConfigurations.host.config.microvm.vms.mail.config.config.microvm.binScripts.virtiofsd-run",
		"--apply", "s: { text = s; context = builtins.attrNames (builtins.getContext s); }"), &script); err != nil {
		t.Fatal(err)
	}
	path := regexp.MustCompile(`\S+supervisord\.conf\.drv`).FindString(strings.Join(script.Context, " "))
	var shown map[string]struct{ Env map[string]string }
	if err := json.Unmarshal(runMatrixNix(t, "derivation", "show", path+"^*"), &shown); err != nil {
		t.Fatal(err)
	}
	config := struct{ Text string }{shown[path].Env["text"]}
	if err := json.Unmarshal([]byte(cmp.Or(shown[path].Env["__json"], "{}")), &config); err != nil {
		t.Fatal(err)
	}
	store := t.TempDir()
	putFile(t, store+"/runner/bin/virtiofsd-run", "#!/bin/bash\n"+strings.ReplaceAll(script.Text, "/nix/store", store)+"\n")
	putFile(t, strings.Replace(shown[path].Env["out"], "/nix/store", store, 1), config.Text)
	if programs := nix.ShareServers(store + "/runner"); len(programs) != 1 || !strings.HasSuffix(programs[0], "-virtiofsd-data") {
		t.Errorf("%q in\n%s\n%s", programs, script.Text, config.Text)
	}
}

// The test has no systemd, so it creates the mount namespace of the unit itself.
func TestMatrixHostUnitServesAShare(t *testing.T) {
	host := "path:" + writeProjectFlake(t) + "#nixosConfigurations.host.config"
	var unit struct {
		User, ProtectSystem, Text, Path, Programs    string
		ReadWritePaths, DeviceAllow, Trusted, Groups []string
	}
	if err := json.Unmarshal(runMatrixNix(t, "eval", "--json", host, "--apply", `c: c.systemd.services.blixard.serviceConfig // {
		Text = c.systemd.units."blixard.service".text; Trusted = c.nix.settings.trusted-users; Groups = builtins.attrNames c.users.groups;
		Path = toString c.systemd.services.blixard.path; Programs = toString (map (p: p.name or "") c.environment.systemPackages); }`), &unit); err != nil {
		t.Fatal(err)
	}
	if unit.User != "" || unit.ProtectSystem != "strict" || slices.Contains(unit.Trusted, "microvm") || strings.Contains(unit.Text, "CapabilityBoundingSet") {
		t.Fatalf("%+v", unit)
	}
	for text, words := range map[string][]string{
		unit.Text:                           {"AF_PACKET"}, // for the DHCP of guests
		unit.Path:                           {"-openssh-", "-qemu-", "-cloud-hypervisor-", "-firecracker-", "-virtiofsd-"},
		unit.Programs:                       {"hello-", "qemu-"}, // hello stands for Blixard's package
		strings.Join(unit.Groups, " "):      {"blixard", "kvm"},
		strings.Join(unit.DeviceAllow, " "): {"char-macvtap", "/dev/fuse", "block-* rw"},
	} {
		for _, word := range words {
			if !strings.Contains(text, word) {
				t.Errorf("%s is missing in %s", word, text)
			}
		}
	}
	const microvm = 64123
	if os.Geteuid() != 0 || !fileExists(debianVirtiofsd) {
		t.Skip("the rest needs root and " + debianVirtiofsd)
	}
	dir := t.TempDir()
	putFile(t, dir+"/virtiofsd", "#!/bin/sh\nexec "+debianVirtiofsd+" --socket-path=data.sock --socket-group=kvm -o source=/srv/mail -o sandbox=chroot\n")
	putFile(t, dir+"/srv/mail/note-of-the-host", "hello")
	putFile(t, dir+"/passwd", fmt.Sprintf("root:x:0:0::/root:/bin/sh\nmicrovm:x:%[1]d:%[1]d::/:/bin/false\n", microvm))
	putFile(t, dir+"/group", fmt.Sprintf("root:x:0:\nkvm:x:%d:\n", microvm))
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	c := startNixCluster(t, 1, func(o *options) {
		flags := o.flags
		change := o.change
		o.flags = func(i int) []string { return append(flags(i), "--allow-path", "/srv/mail") }
		o.change = func(i int, n *Node) {
			change(i, n)
			script := fmt.Sprintf("set -e; umask 027; mount --bind %[1]s/passwd /etc/passwd; mount --bind %[1]s/group /etc/group; mount --bind %[1]s/srv /srv; ", dir)
			for _, path := range append(unit.ReadWritePaths, "/tmp", filepath.Dir(dir), n.RunDir) {
				script += fmt.Sprintf("[ ! -e %[1]s ] || mount --bind %[1]s %[1]s; ", strings.TrimPrefix(path, "-"))
			}
			script += `mount -t tmpfs none /run; ` // QEMU's virtiofsd has its PID file there
			script += `mount -o remount,bind,ro /srv; mount -o remount,bind,ro /; exec "$@"`
			n.Wrapper = []string{"unshare", "--mount", "--propagation", "private", "/bin/sh", "-c", script, "sh"}
		}
	})
	kernel, initrd := guestFiles(t) // the user microvm may be unable to reach them
	if out, err := exec.Command("install", "-m", "644", kernel, initrd, dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	lines := append(bootingLines(t), "kernel="+filepath.Join(dir, filepath.Base(kernel)), "initrd="+filepath.Join(dir, filepath.Base(initrd)),
		`append="$append blixard.share=data"`, "share=/srv/mail", "virtiofsd="+dir+"/virtiofsd", "disk=16", "hostkey=yes")
	c.Must("--timeout", "180s", "vm", "create", "mail", "--memory", "192", "--flake", c.writeFlake("one", lines...))
	c.awaitBoots("mail", "mail-one", 1)
	if console := c.Must("logs", "mail"); !fileExists(dir+"/srv/mail/note-of-the-guest") || !strings.Contains(console, "host key has the hash") {
		t.Errorf("the guest has not written to its share, or has no key:\n%s", console)
	}
	vm, _ := c.VM("mail")
	if st, err := os.Stat(filepath.Join(c.Node(1).DataDir, "host", "vms", vm.Uid, "vm", "data.img")); err != nil || st.Sys().(*syscall.Stat_t).Uid != microvm {
		t.Errorf("the runner has not created its disk as the user microvm (%v)", err)
	}
}
