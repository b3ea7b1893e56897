package nixflake

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Systems are the platforms for which each flake defines its VM.
var Systems = []string{"x86_64-linux", "aarch64-linux"}

// ErrSource is returned for a spec from which no flake can be rendered.
var ErrSource = errors.New("nixflake: the spec has no spec.nixos")

// MaxArtifactBytes limits a File with a Digest.
const MaxArtifactBytes = 1 << 20

// File is one file of a flake, with either Text or Digest set.
type File struct {
	// Path is relative, with slashes, and clean.
	Path string
	Text string
	// Digest names the artifact whose content belongs here.
	Digest string
}

// VM is the input of Render: a validated spec, with the name and uid of its VM.
type VM struct {
	Name string
	// UID determines the Identity.
	UID  string
	Spec *blixardv1.VMSpec
}

// Pins are the sources of the inputs of every flake. The operator sets them for the whole cluster.
// An empty field selects the default.
type Pins struct {
	// Nixpkgs, FlakeParts and Microvm are flake references.
	Nixpkgs    string
	FlakeParts string
	Microvm    string
	// Modules is a flake reference for blixard-modules. By default, the embedded modules are written
	// next to flake.nix.
	Modules string
	// Lock is a flake.lock with exactly these inputs. Without it, the building host locks them.
	Lock string
}

// The defaults of Pins.
const (
	DefaultNixpkgs    = "github:NixOS/nixpkgs/nixos-unstable"
	DefaultFlakeParts = "github:hercules-ci/flake-parts"
	DefaultMicrovm    = "github:microvm-nix/microvm.nix"
)

// Render returns the files of the flake that builds a VM. The runner is the output
// packages.SYSTEM.NAME. cluster is the cluster id, for Identify.
func Render(cluster string, vm VM, pins Pins) ([]File, error) {
	if err := checkText("the name", vm.Name); err != nil {
		return nil, err
	}

	if vm.Spec.GetNixos() == nil {
		return nil, ErrSource
	}
	return renderNixos(cluster, vm, pins)
}

// text builds Nix code. writeLine writes code verbatim, so user input must pass through setString,
// or through acceptText and quote. err is the first invalid input, and fails the rendering.
type text struct {
	strings.Builder
	err error
}

func (t *text) writeLine(s string) {
	t.WriteString(s)
	t.WriteByte('\n')
}

// acceptText checks user input, and reports whether all input so far is valid.
func (t *text) acceptText(what, s string) bool {
	if err := checkText(what, s); err != nil && t.err == nil {
		t.err = err
	}
	return t.err == nil
}

// setString writes a line that assigns a string to an attribute.
func (t *text) setString(indent, name, value string) {
	if t.acceptText(name, value) {
		t.writeLine(indent + name + " = " + quote(value) + ";")
	}
}

func (t *text) setNumber(indent, name string, value uint64) {
	t.writeLine(indent + name + " = " + strconv.FormatUint(value, 10) + ";")
}

func (t *text) setTrue(indent, name string, value bool) {
	if value {
		t.writeLine(indent + name + " = true;")
	}
}

// These are the first lines of modules/flake.nix, and of each rendered flake.nix.
const (
	modulesHead   = "# The modules as a flake of their own."
	generatedHead = "# Written by blixard from the spec of a VM: change the spec, not this file.\n"
)

// IsGenerated reports whether Blixard has written a flake.nix, and so may overwrite it.
func IsGenerated(flake []byte) bool {
	return strings.HasPrefix(string(flake), generatedHead) || strings.HasPrefix(string(flake), modulesHead)
}

// renderNixos returns the flake that builds a VM with a NixOS spec.
func renderNixos(cluster string, vm VM, pins Pins) ([]File, error) {
	hypervisor, err := hypervisorName(vm.Spec)
	if err != nil {
		return nil, err
	}

	t := &text{}
	t.WriteString(generatedHead)
	t.writeLine("{")
	t.setString("  ", "description", "VM "+vm.Name)
	t.writeLine("")
	t.writeInputs(pins)
	t.writeLine("")
	modules := t.writeOutputs(vm, hypervisor, Identify(cluster, vm.UID))
	t.writeLine("}")
	if t.err != nil {
		return nil, t.err
	}

	files := append([]File{{Path: "flake.nix", Text: t.String()}}, modules...)
	if pins.Modules == "" {
		files = append(files, bundledModules...)
	}
	if pins.Lock != "" {
		files = append(files, File{Path: "flake.lock", Text: pins.Lock})
	}
	return files, nil
}

// writeOutputs writes the outputs of a VM's flake, and returns the files of the modules that they import.
func (t *text) writeOutputs(vm VM, hypervisor string, id Identity) []File {
	t.writeLine("  outputs = inputs: let flake = inputs.flake-parts.lib.mkFlake { inherit inputs; } {")
	t.writeLine(`    systems = [ "` + strings.Join(Systems, `" "`) + `" ];`)
	t.writeImports(vm.Spec.GetNixos().GetFlakeModules())
	t.writeLine("")
	modules := t.writeVM(vm, hypervisor, id)

	// The outputs are listed by name, instead of being the result of mkFlake. Nix 2.26 needs their names to resolve a
	// locked path:./ input, and mkFlake needs the inputs to compute the names, so that would recurse infinitely.
	t.writeLine("  }; in { inherit (flake) nixosConfigurations packages checks; };")
	return modules
}

func (t *text) writeInputs(pins Pins) {
	sources := pins.sources()

	t.writeLine("  inputs = {")
	t.setString("    ", "nixpkgs.url", sources["nixpkgs"])
	t.setString("    ", "flake-parts.url", sources["flake-parts"])
	t.writeLine(`    flake-parts.inputs.nixpkgs-lib.follows = "nixpkgs";`)
	t.setString("    ", "microvm.url", sources["microvm"])
	t.writeLine(`    microvm.inputs.nixpkgs.follows = "nixpkgs";`)
	// Only microvm.nix's graphics use this input. Following nixpkgs avoids a fetch from another server.
	t.writeLine(`    microvm.inputs.spectrum.follows = "nixpkgs";`)
	t.setString("    ", "blixard-modules.url", sources[modulesInput])
	t.writeLine("  };")
}

func (t *text) writeImports(flakeModules []string) {
	t.writeLine("    imports = [")
	t.writeLine("      inputs.blixard-modules.flakeModules.default")
	for _, name := range flakeModules {
		if t.acceptText("flake_modules", name) {
			t.writeLine("      inputs.blixard-modules.flakeModules." + quote(name))
		}
	}
	t.writeLine("    ];")
}

// writeVM writes blixard.vms.NAME, and returns the files of the VM's modules.
func (t *text) writeVM(vm VM, hypervisor string, id Identity) []File {
	nixos := vm.Spec.GetNixos()

	t.writeLine("    blixard.vms." + quote(vm.Name) + " = {")
	t.setString(vmIndent, "hypervisor", hypervisor)
	t.setNumber(vmIndent, "vcpus", uint64(cmp.Or(vm.Spec.GetVcpus(), 1)))
	t.setNumber(vmIndent, "memory", cmp.Or(vm.Spec.MemoryMiB(), 512))
	t.setString(vmIndent, "machineId", id.MachineID())

	// With QEMU, a vsock needs vhost_vsock on the host, so the VM gets one only if its spec has a CID. The other
	// hypervisors use a Unix socket, so their VMs always get one.
	if cid := nixos.GetVsockCid(); cid != 0 {
		t.setNumber(vmIndent, "vsockCid", uint64(cid))
	} else if hypervisor != "qemu" {
		t.setNumber(vmIndent, "vsockCid", uint64(id.VsockCID()))
	}

	t.writeLine(vmIndent + "accounted = true;")
	t.writeNetworks(id, vm.Spec.NixosInterfaces())
	t.writeVolumes(nixos.GetDisks())
	t.writeShares(vm.Spec.NixosShares())
	t.writeKernel(nixos.GetKernel())
	if script := nixos.GetInit(); script != "" && t.acceptText("init", script) {
		t.writeLine(vmIndent + "init = " + quoteIndented(script, vmIndent) + ";")
	}

	modules := t.writeModules(nixos.GetModules())
	t.writeLine("    };")
	return modules
}

func hypervisorName(s *blixardv1.VMSpec) (string, error) {
	switch s.GetHypervisor() {
	case blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED, blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return "cloud-hypervisor", nil
	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return "firecracker", nil
	case blixardv1.Hypervisor_HYPERVISOR_QEMU:
		return "qemu", nil
	}
	return "", fmt.Errorf("nixflake: %s can't run NixOS; use cloud-hypervisor, firecracker or qemu", s.GetHypervisor())
}

// The indentation of a VM's options, of the items of a list, and of an item's fields.
const (
	vmIndent    = "      "
	itemIndent  = "        "
	fieldIndent = "          "
)

func (t *text) writeNetworks(id Identity, list []*blixardv1.Interface) {
	if len(list) == 0 {
		return
	}

	t.writeLine("      networks = [")
	for i, iface := range list {
		switch kind := iface.GetKind().(type) {
		case *blixardv1.Interface_Tap:
			t.writeLine(itemIndent + "{ tap = {")
			t.setString(fieldIndent, "id", cmp.Or(kind.Tap.GetName(), id.TapID(i)))
			t.setString(fieldIndent, "mac", cmp.Or(iface.GetMac(), id.MAC(i)))
			if bridge := kind.Tap.GetBridge(); bridge != "" {
				t.setString(fieldIndent, "bridge", bridge)
			}
		default:
			t.writeLine(itemIndent + "{ user = {")
			t.setString(fieldIndent, "mac", cmp.Or(iface.GetMac(), id.MAC(i)))
		}
		t.writeLine(itemIndent + "}; }")
	}
	t.writeLine("      ];")
}

func (t *text) writeVolumes(list []*blixardv1.NixosDisk) {
	if len(list) == 0 {
		return
	}

	t.writeLine("      volumes = [")
	for _, disk := range list {
		if disk.IsRoot() {
			t.writeLine(itemIndent + "{ root.size = " + strconv.FormatUint(disk.SizeMiB(), 10) + "; }")
			continue
		}

		t.writeLine(itemIndent + "{ data = {")
		t.setString(fieldIndent, "path", disk.GetPath())
		if size := disk.SizeMiB(); size != 0 {
			t.setNumber(fieldIndent, "size", size)
		}
		t.setTrue(fieldIndent, "readOnly", disk.GetReadOnly())
		if mountPoint := disk.GetMountPoint(); mountPoint != "" {
			t.setString(fieldIndent, "mountPoint", mountPoint)
		}
		t.writeLine(itemIndent + "}; }")
	}
	t.writeLine("      ];")
}

func (t *text) writeShares(list []*blixardv1.Share) {
	if len(list) == 0 {
		return
	}

	t.writeLine("      shares = [")
	for _, share := range list {
		t.writeLine(itemIndent + "{")
		t.setString(fieldIndent, "tag", share.GetTag())
		t.setString(fieldIndent, "source", share.GetSource())
		t.setString(fieldIndent, "mountPoint", share.GetMountPoint())
		t.setTrue(fieldIndent, "readOnly", share.GetReadOnly())
		t.writeLine(itemIndent + "}")
	}
	t.writeLine("      ];")
}

func (t *text) writeKernel(kernel *blixardv1.Kernel) {
	if p := kernel.GetPackage(); p != "" {
		t.setString(vmIndent, "kernel.package", p)
	}

	if len(kernel.GetParams()) == 0 {
		return
	}
	t.writeLine("      kernel.params = [")
	for _, p := range kernel.GetParams() {
		if t.acceptText("kernel.params", p) {
			t.writeLine(itemIndent + quote(p))
		}
	}
	t.writeLine("      ];")
}

// writeModules writes the list of a VM's modules, and returns the files for inline and file modules.
func (t *text) writeModules(list []*blixardv1.NixosModule) (files []File) {
	if len(list) == 0 {
		return nil
	}

	t.writeLine("      modules = [")
	for i, module := range list {
		switch src := module.GetSource().(type) {
		case *blixardv1.NixosModule_FlakePart:
			if t.acceptText("flake_part", src.FlakePart) {
				t.writeLine(itemIndent + "inputs.blixard-modules.nixosModules." + quote(src.FlakePart))
			}
		case *blixardv1.NixosModule_File:
			path := fmt.Sprintf("modules/%02d-file.nix", i)
			files = append(files, File{Path: path, Digest: src.File.GetDigest()})
			t.writeLine(itemIndent + "./" + path)
		default:
			if !t.acceptText("inline", module.GetInline()) {
				return nil
			}
			path := fmt.Sprintf("modules/%02d-inline.nix", i)
			files = append(files, File{Path: path, Text: module.GetInline()})
			t.writeLine(itemIndent + "./" + path)
		}
	}
	t.writeLine("      ];")
	return files
}

// InlineModules returns the files with the user's inline code. A server with Nix checks their syntax
// before it accepts a spec.
func InlineModules(files []File) (list []File) {
	for _, f := range files {
		if strings.HasPrefix(f.Path, "modules/") && strings.HasSuffix(f.Path, "-inline.nix") {
			list = append(list, f)
		}
	}
	return list
}
