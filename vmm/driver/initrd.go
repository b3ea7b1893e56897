package driver

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
)

// AddProgram gives a VM an initrd of its own, if the agent in it is to start a program. The new initrd is a
// copy of the one in the spec, followed by an archive with the program's configuration. The kernel unpacks both.
func AddProgram(a *logv1.Assignment, b *Boot) error {
	if a.GetSpec().GetBoot().GetProgram() == nil {
		return nil
	}

	config := programOf(a)
	config.Token = b.Token
	config.AwaitClient = b.AwaitClient

	path := filepath.Join(b.Dir.State, ProgramFile)
	if err := writeInitrd(path, b.Initrd, config); err != nil {
		return fmt.Errorf("add the program to the initrd: %w", err)
	}

	b.Initrd = path
	b.Program = true
	return nil
}

// writeInitrd creates the file path from the initrd base and an archive with config.
func writeInitrd(path, base string, config *container.Config) error {
	from, err := os.Open(base)
	if err != nil {
		return err
	}
	defer from.Close()

	to, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer to.Close() // discards the file unless it was committed

	size, err := io.Copy(to, from)
	if err != nil {
		return err
	}

	// An archive begins at a multiple of 4 bytes.
	padding := (4 - size%4) % 4
	if _, err := to.Write(make([]byte, padding)); err != nil {
		return err
	}
	files := []guest.File{{Path: container.ConfigFile, Data: config.Encode()}}
	if err := guest.Write(to, files); err != nil {
		return err
	}
	return to.Commit()
}

// Identity returns the values that a guest from a template gets in place of its kernel arguments and its initrd.
func (b Boot) Identity() container.Identity {
	id := container.Identity{Config: programOf(b.Assignment)}
	id.Config.Token = b.Token
	id.Config.AwaitClient = b.AwaitClient

	for _, disk := range b.Disks {
		id.Disks = append(id.Disks, container.Disk{Name: disk.Name, ReadOnly: disk.ReadOnly})
	}
	for _, nic := range b.NICs {
		id.Nets = append(id.Nets, nic.GuestConfig)
	}
	return id
}

// programOf returns the configuration of the program that the guest's agent starts.
func programOf(a *logv1.Assignment) *container.Config {
	spec := a.GetSpec()
	program := spec.GetBoot().GetProgram()
	config := &container.Config{
		Hostname:       a.Name,
		Argv:           program.Argv,
		Dir:            program.WorkingDir,
		User:           program.User,
		Terminal:       program.Terminal,
		KeepInput:      program.KeepInput,
		StopSignal:     program.StopSignal,
		StopGrace:      spec.GetStopGrace().AsDuration(),
		AwaitSecrets:   len(spec.Secrets) > 0,
		WritableLayers: append([]uint64{program.WritableLayer}, program.KeptWritableLayers...),
		Mounts:         mountsOf(spec),
		HostDomains:    boot.HostSearchDomains(),
	}
	for _, name := range slices.Sorted(maps.Keys(program.Env)) {
		config.Env = append(config.Env, name+"="+program.Env[name])
	}
	applyGuestOptions(config, program.Guest)

	// A directory must be mounted before those below it, which have longer paths.
	slices.SortStableFunc(config.Mounts, func(a, b container.Mount) int { return len(a.Path) - len(b.Path) })
	for _, text := range program.Guest.GetBinds() {
		bind, _ := bootspec.ParseBind(text)
		config.Mounts = insertBind(config.Mounts, bind)
	}
	return config
}

// insertBind adds a bind mount after the mounts that contain its source or its target, and before those below its target.
func insertBind(mounts []container.Mount, bind bootspec.Bind) []container.Mount {
	var before, after []container.Mount
	for _, mount := range mounts {
		isBelowTarget := bootspec.Within(mount.Path, []string{bind.Target})
		hasSource := bootspec.Within(bind.Source, []string{mount.Path})
		if isBelowTarget && !hasSource {
			after = append(after, mount)
		} else {
			before = append(before, mount)
		}
	}
	return slices.Concat(before, []container.Mount{{Bind: bind.Source, Path: bind.Target, ReadOnly: bind.ReadOnly}}, after)
}

// mountsOf returns the mounts for the files, volumes and shares of a spec. The files come first, because a volume
// at the same path is filled with them.
func mountsOf(spec *blixardv1.VMSpec) []container.Mount {
	var mounts []container.Mount
	for i, path := range spec.GetBoot().GetProgram().GetFilePaths() {
		mounts = append(mounts, container.Mount{Disk: bootspec.FilesDisk(i), Path: path, ReadOnly: true, Content: true})
	}

	for _, volume := range spec.Volumes {
		if volume.MountPoint == "" {
			continue
		}
		mounts = append(mounts, container.Mount{
			Disk:     volume.Disk,
			Path:     volume.MountPoint,
			ReadOnly: volume.ReadOnly,
			NoCopy:   volume.NoCopy,
		})
	}

	for _, share := range spec.Shares {
		if share.MountPoint == "" {
			continue
		}
		mounts = append(mounts, container.Mount{
			Share:    share.Tag,
			Path:     share.MountPoint,
			ReadOnly: share.ReadOnly,
			Content:  share.User != "",
		})
	}
	return mounts
}
