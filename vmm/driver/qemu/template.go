package qemu

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/templates"
)

// maxSealedMiB limits the memory of a VM with a sealed template. The kernel fills each hole of the sealed copy that a
// guest touches, so the copy can grow to that size.
const maxSealedMiB = 2560

// SealsTemplates reports whether QEMU opens the file of a private memory for writing. A balloon would punch holes into it.
func (m Machine) SealsTemplates() bool { return bootspec.CompareVersions(m.Version, "8.2") < 0 }

// TemplateFor returns the template of a boot, and whether it can have one. The template's own guest runs as user, which may be nil.
func (m Machine) TemplateFor(b driver.Boot, user *shim.User) (templates.Recipe, bool) {
	p := placeholdersOf(b)
	// Each daemon has its own paths and its own measurement of the TSC.
	named := p
	general := m
	named.Kernel = "kernel"
	named.Initrd = "initrd"
	general.TSCKHz = (m.TSCKHz + 2500) / 5000
	argv, err := general.buildArgv(named)
	program, statErr := os.Stat(m.Program)
	var host unix.Utsname
	if err != nil || statErr != nil || unix.Uname(&host) != nil || m.SealsTemplates() && b.MemoryMiB > maxSealedMiB {
		return templates.Recipe{}, false
	}
	key := vmm.TemplateKey{
		Kernel: b.Image.GetKernel().GetDigest(), Initrd: b.Image.GetInitrd().GetDigest(), Machine: argv,
		Hypervisor: fmt.Sprintln(m.Version, program.Size(), program.ModTime().UnixNano()),
		Host:       driver.CPUModel() + unix.ByteSliceToString(host.Release[:]),
	}
	run := func(ctx context.Context, memory *os.File) ([]byte, error) {
		return m.bootTemplate(ctx, p, user, memory)
	}
	return templates.Recipe{Name: key.Name(), Sealed: m.SealsTemplates(), Boot: run}, true
}

// placeholdersOf returns a boot with the same kernel and the same kinds of devices as b, and nothing else of its VM.
func placeholdersOf(b driver.Boot) driver.Boot {
	p := driver.Boot{
		Name: "template", VCPUs: b.VCPUs, MemoryMiB: b.MemoryMiB, Kernel: b.Kernel, Initrd: b.Initrd, Program: true,
		Image: &blixardv1.BootImage{Cmdline: boot.TemplateParam},
	}
	for i := range b.Disks {
		p.Disks = append(p.Disks, storage.Disk{Name: strconv.Itoa(i), Format: "raw"})
	}
	for i, n := range b.NICs {
		nic := network.NIC{MAC: boot.PlaceholderMAC(i)}
		if n.Tap != "" {
			nic.Tap = "tap"
		}
		if n.GuestConfig.Network != "" {
			nic.GuestConfig = boot.Net{Device: fmt.Sprint("eth", i), Network: "routed", Addr6: netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
		}
		p.NICs = append(p.NICs, nic)
	}
	return p
}

// fileMemoryArgs returns the arguments that map a file as the guest's memory. The memory has QEMU's default name, so
// a snapshot or a migration of the guest needs no template.
func (m Machine) fileMemoryArgs(b driver.Boot, fd int, options string) []string {
	return []string{
		"-object", fmt.Sprintf("memory-backend-file,id=microvm.ram,%s,mem-path=%s,%s", m.memoryArg(b), pathOfFD(fd), options),
		"-M", "memory-backend=microvm.ram",
	}
}

// templateMemoryArgs maps the memory of a template, which the guest's writes must not reach.
func (m Machine) templateMemoryArgs(b driver.Boot) []string {
	if m.SealsTemplates() {
		return m.fileMemoryArgs(b, shim.InheritedFD, "share=off")
	}
	return m.fileMemoryArgs(b, shim.InheritedFD, "share=off,readonly=on,rom=off")
}

func pathOfFD(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// PrepareFromTemplate is like PrepareCommand, but QEMU waits for LoadTemplate. The method also writes driver.IdentityFile.
func (d *Driver) PrepareFromTemplate(ctx context.Context, b driver.Boot, t *templates.Template) (driver.Command, error) {
	b.Kernel = ""
	b.Program = true
	c, err := d.PrepareRestore(ctx, b, "")
	if err != nil {
		return c, err
	}
	// Each announcement of the interfaces interrupts the guest. With none, QEMU crashes when the guest resets an interface.
	c.Argv = slices.Concat(c.Argv, d.machine.templateMemoryArgs(b), []string{"-global", "migration.announce-rounds=1"})
	c.Inherit = t.Memory
	identity, err := json.Marshal(b.Identity())
	if err != nil {
		return c, err
	}
	return c, durable.WriteFile(filepath.Join(b.Dir.Run, driver.IdentityFile), identity, 0o600)
}

// LoadTemplate loads the state of the devices into an instance from PrepareFromTemplate, and runs the guest.
// connect must connect to the agent's port, as the host of the template's own guest had.
func (s *Session) LoadTemplate(ctx context.Context, t *templates.Template, connect func() error) error {
	c, err := s.waitForClient(ctx)
	if err != nil {
		return fmt.Errorf("%w: %s", err, s.logTail())
	}
	if err := connect(); err != nil {
		return err
	}
	if err := c.SkipFileMemory(ctx, true); err != nil {
		return err
	}
	if err := s.loadStream(ctx, bytes.NewReader(t.State)); err != nil {
		return err
	}
	if err := c.Execute(ctx, "cont", nil, nil); err != nil {
		return err
	}
	return c.SkipFileMemory(ctx, false)
}
