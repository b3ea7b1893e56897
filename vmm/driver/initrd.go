package driver

import (
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/guest/container"
)

// AddProgram gives a VM an initrd of its own, if the agent in it is to start a program: a copy of
// the one in the spec, and an archive behind it. The kernel unpacks both.
func AddProgram(a *logv1.Assignment, b *Boot) error {
	if a.GetSpec().GetBoot().GetProgram() == nil {
		return nil
	}
	from, err := os.Open(b.Initrd)
	if err != nil {
		return err
	}
	defer from.Close()
	path := filepath.Join(b.Dir.State, ProgramFile)
	to, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer to.Close()
	n, err := io.Copy(to, from)
	if err != nil {
		return err
	}
	if _, err := to.Write(make([]byte, -n&3)); err != nil { // archives begin at a multiple of 4 bytes
		return err
	}
	config := programOf(a)
	config.Token = b.Token
	config.AwaitClient = b.AwaitClient
	if err := guest.Write(to, []guest.File{{Path: container.ConfigFile, Data: config.Encode()}}); err != nil {
		return err
	}
	b.Initrd = path
	b.Program = true
	return to.Commit()
}

// Identity returns the values that a guest from a template gets in place of its kernel arguments and its initrd.
func (b Boot) Identity() container.Identity {
	id := container.Identity{Config: programOf(b.Assignment)}
	id.Config.Token = b.Token
	id.Config.AwaitClient = b.AwaitClient
	for _, d := range b.Disks {
		id.Disks = append(id.Disks, container.Disk{Name: d.Name, ReadOnly: d.ReadOnly})
	}
	for _, n := range b.NICs {
		id.Nets = append(id.Nets, n.GuestConfig)
	}
	return id
}

// programOf returns the configuration of the program that the guest's agent starts.
func programOf(a *logv1.Assignment) *container.Config {
	spec := a.GetSpec()
	p := spec.GetBoot().GetProgram()
	c := &container.Config{
		Hostname: a.Name, Argv: p.Argv, Dir: p.WorkingDir, User: p.User, Terminal: p.Terminal, KeepInput: p.KeepInput,
		StopSignal: p.StopSignal, StopGrace: spec.GetStopGrace().AsDuration(), AwaitSecrets: len(spec.Secrets) > 0,
		WritableLayers: append([]uint64{p.WritableLayer}, p.KeptWritableLayers...),
	}
	for _, k := range slices.Sorted(maps.Keys(p.Env)) {
		c.Env = append(c.Env, k+"="+p.Env[k])
	}
	for i, path := range p.FilePaths { // before a volume at the same path, which is filled with them
		c.Mounts = append(c.Mounts, container.Mount{Disk: bootspec.FilesDisk(i), Path: path, ReadOnly: true, Content: true})
	}
	for _, v := range spec.Volumes {
		if v.MountPoint != "" {
			c.Mounts = append(c.Mounts, container.Mount{Disk: v.Disk, Path: v.MountPoint, ReadOnly: v.ReadOnly, NoCopy: v.NoCopy})
		}
	}
	for _, s := range spec.Shares {
		if s.MountPoint != "" {
			c.Mounts = append(c.Mounts, container.Mount{Share: s.Tag, Path: s.MountPoint, ReadOnly: s.ReadOnly, Content: s.User != ""})
		}
	}
	applyGuestOptions(c, p.Guest)
	slices.SortStableFunc(c.Mounts, func(a, b container.Mount) int { return len(a.Path) - len(b.Path) }) // parents first
	return c
}
