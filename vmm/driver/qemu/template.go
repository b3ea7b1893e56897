package qemu

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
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

// SealsTemplates reports whether QEMU opens the file of a private memory for writing. A balloon would punch holes into it.
func (m Machine) SealsTemplates() bool { return bootspec.CompareVersions(m.Version, "8.2") < 0 }

// TemplateFor returns the template of a boot, and whether it can have one. The template's own guest runs as user, which may be nil.
func (m Machine) TemplateFor(b driver.Boot, user *shim.User) (templates.Recipe, bool) {
	placeholders := placeholdersOf(b)
	if !hasMemoryBlocks(placeholders) {
		return templates.Recipe{}, false
	}

	argv, err := m.stableArgv(placeholders)
	if err != nil {
		return templates.Recipe{}, false
	}
	program, err := os.Stat(m.Program)
	if err != nil {
		return templates.Recipe{}, false
	}
	var host unix.Utsname
	if err := unix.Uname(&host); err != nil {
		return templates.Recipe{}, false
	}

	key := vmm.TemplateKey{
		Kernel:     b.Image.GetKernel().GetDigest(),
		Initrd:     b.Image.GetInitrd().GetDigest(),
		Machine:    append(argv, m.memoryBlockArgs(placeholders, nil)...),
		OfProjects: b.Assignment.GetProject() != "",
		Hypervisor: fmt.Sprintln(m.Version, program.Size(), program.ModTime().UnixNano()),
		Host:       driver.CPUModel() + unix.ByteSliceToString(host.Release[:]),
	}
	bootGuest := func(ctx context.Context, memory templates.Parts) ([]byte, error) {
		return m.bootTemplate(ctx, placeholders, user, memory)
	}
	return templates.Recipe{Name: key.Name(), Sealed: m.SealsTemplates(), SecondAt: topOffset(b), Boot: bootGuest}, true
}

// stableArgv returns a command line for the key of a template. Each daemon has its own paths and its own
// measurement of the TSC, so the paths are replaced, and the frequency is rounded.
func (m Machine) stableArgv(b driver.Boot) ([]string, error) {
	const tscStepKHz = 5000
	m.TSCKHz = (m.TSCKHz + tscStepKHz/2) / tscStepKHz
	b.Kernel = "kernel"
	b.Initrd = "initrd"
	return m.buildArgv(b)
}

// placeholdersOf returns a boot with the same kernel and the same kinds of devices as b, and nothing else of its VM.
func placeholdersOf(b driver.Boot) driver.Boot {
	placeholders := driver.Boot{
		Name:      "template",
		VCPUs:     b.VCPUs,
		CPUModel:  b.CPUModel,
		MemoryMiB: b.MemoryMiB,
		Kernel:    b.Kernel,
		Initrd:    b.Initrd,
		Program:   true,
		Template:  true,
		Image:     &blixardv1.BootImage{Cmdline: boot.TemplateParam},
	}
	for i := range b.Disks {
		placeholders.Disks = append(placeholders.Disks, storage.Disk{Name: strconv.Itoa(i)})
	}
	for i, nic := range b.NICs {
		placeholders.NICs = append(placeholders.NICs, placeholderNIC(i, nic))
	}
	return placeholders
}

// placeholderNIC returns an interface of the same kind as nic, without its names and addresses.
func placeholderNIC(index int, nic network.NIC) network.NIC {
	placeholder := network.NIC{MAC: boot.PlaceholderMAC(index)}
	if nic.Tap != "" {
		placeholder.Tap = "tap"
	}
	if nic.GuestConfig.Network != "" {
		placeholder.GuestConfig = boot.Net{
			Device:  fmt.Sprint("eth", index),
			Network: "routed",
			Addr6:   netip.PrefixFrom(netip.IPv6Unspecified(), 0),
		}
	}
	return placeholder
}

// PrepareFromTemplate is like PrepareCommand, but QEMU waits for LoadTemplate. The method also writes driver.IdentityFile.
func (d *Driver) PrepareFromTemplate(ctx context.Context, b driver.Boot, t *templates.Template) (driver.Command, error) {
	b.Kernel = "" // the template's memory already has the kernel
	b.Program = true
	b.Template = true
	command, err := d.PrepareRestore(ctx, b, "")
	if err != nil {
		return driver.Command{}, err
	}

	command.Inherit = t.Memory
	command.Argv = append(command.Argv, d.machine.templateMemoryArgs(b)...)
	// Each announcement of the interfaces interrupts the guest. With none, QEMU crashes when the guest resets an interface.
	command.Argv = append(command.Argv, "-global", "migration.announce-rounds=1")

	identity, err := json.Marshal(b.Identity())
	if err != nil {
		return driver.Command{}, fmt.Errorf("encode the guest's identity: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(b.Dir.Run, driver.IdentityFile), identity, 0o600); err != nil {
		return driver.Command{}, fmt.Errorf("store the guest's identity: %w", err)
	}
	return command, nil
}

// LoadTemplate loads the state of the devices into an instance from PrepareFromTemplate, and runs the guest.
// connect must connect to the agent's port, as the host of the template's own guest had.
func (mon *Monitor) LoadTemplate(ctx context.Context, t *templates.Template, connect func() error) error {
	c, err := mon.waitForClient(ctx)
	if err != nil {
		return fmt.Errorf("%w: %s", err, mon.logTail())
	}
	if err := connect(); err != nil {
		return err
	}

	// The template's state lacks the ends of the memory, which QEMU has mapped from the file.
	if err := c.SkipFileMemory(ctx, true); err != nil {
		return err
	}
	if err := mon.loadStream(ctx, bytes.NewReader(t.State)); err != nil {
		return err
	}
	if err := c.Execute(ctx, "cont", nil, nil); err != nil {
		return err
	}

	// A later snapshot or migration must include the memory.
	return c.SkipFileMemory(ctx, false)
}
