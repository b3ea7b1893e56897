package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

func (c converter) convertVolumes() {
	for i, v := range c.in.Volumes {
		v.Target = path.Clean(v.Target)
		at := c.at("volumes", v.Target)
		noCopy := v.Volume != nil && v.Volume.NoCopy
		switch {
		case v.Type == types.VolumeTypeBind:
			c.convertBind(at, v)
		case v.Type == types.VolumeTypeTmpfs:
			c.image.Guest.Tmpfs = append(c.image.Guest.Tmpfs, tmpfsOf(v))
		case v.Type != types.VolumeTypeVolume:
			c.allow(at, v.Type, "use the type volume, bind or tmpfs")
		case v.Source != "":
			c.spec.Volumes = append(c.spec.Volumes, &blixardv1.VolumeMount{
				Volume: c.model.Volumes[v.Source].Name, Disk: fmt.Sprint("mount-", i), MountPoint: v.Target, ReadOnly: v.ReadOnly, NoCopy: noCopy})
		case v.ReadOnly || noCopy:
			c.refuse(at, "an unnamed volume has no options", "name the volume")
		default:
			c.image.Volumes = append(c.image.Volumes, v.Target)
		}
	}
}

func tmpfsOf(v types.ServiceVolumeConfig) string {
	var options []string
	if v.ReadOnly {
		options = append(options, "ro")
	}
	if v.Tmpfs != nil && v.Tmpfs.Size != 0 {
		options = append(options, fmt.Sprint("size=", int64(v.Tmpfs.Size)))
	}
	if v.Tmpfs != nil && v.Tmpfs.Mode != 0 {
		options = append(options, fmt.Sprintf("mode=%o", v.Tmpfs.Mode))
	}
	return strings.TrimSuffix(v.Target+":"+strings.Join(options, ","), ":")
}

// WhyNotMountable returns why no VM can mount a local path, and the alternative. Both are empty for a regular file or directory.
func WhyNotMountable(source string, mode fs.FileMode) (why, alternative string) {
	switch {
	case !mode.IsDir() && !mode.IsRegular():
		return ownKernel + ", and can't use the sockets, FIFOs and devices of this machine", "connect over the network instead"
	case source == "/" || bootspec.Within(source, []string{"/proc", "/sys", "/dev"}) && !bootspec.Within(source, []string{"/dev/shm"}):
		return ownKernel + ", and can't use /proc, /sys and /dev of this machine", "mount a directory with regular files"
	}
	return "", ""
}

func (c converter) convertBind(at specfile.Position, v types.ServiceVolumeConfig) {
	if name := path.Base(v.Source); name == "docker.sock" || name == "podman.sock" {
		c.refuse(at, "a VM can't use the Docker socket, and no container runs beside it",
			"remove the mount, and configure the program with the names of services")
		return
	}
	source, err := c.machine.Resolve(v.Source)
	mode := fs.ModeDir
	if info, missing := c.machine.Stat(v.Source); missing == nil {
		mode = info.Mode()
	} else if !errors.Is(missing, fs.ErrNotExist) || v.Bind == nil || !bool(v.Bind.CreateHostPath) {
		err = cmp.Or(err, missing)
	}
	if why, alternative := WhyNotMountable(cmp.Or(source, path.Clean(v.Source)), mode); why != "" { // --allow-path would not help
		c.refuse(at, why, alternative)
	} else if !c.errors.Add(at, err) {
		c.out.Mounts = append(c.out.Mounts, specfile.LocalMount{Position: at, Source: source, Target: v.Target, ReadOnly: v.ReadOnly})
	}
}

// convertSecrets also converts the configs. Their content is part of the spec, so a rollback restores it.
func (c converter) convertSecrets() {
	mountSecret := func(name, target string, f *specfile.File) {
		c.spec.Secrets = append(c.spec.Secrets, &blixardv1.SecretMount{
			Secret: name, Path: strings.TrimPrefix(target, "/run/secrets/"), Uid: f.UID, Gid: f.GID, Mode: fmt.Sprintf("%04o", f.Mode)})
	}
	for _, s := range c.in.Secrets {
		mountSecret(c.model.Secrets[s.Source].Name, cmp.Or(s.Target, s.Source), c.fileOf(c.at("secrets", s.Source), types.FileReferenceConfig(s)))
	}
	for _, use := range c.in.Configs {
		at := c.at("configs", use.Source)
		config := c.model.Configs[use.Source]
		target := path.Join("/", cmp.Or(use.Target, use.Source))
		file := c.fileOf(at, types.FileReferenceConfig(use))
		if config.External {
			mountSecret(config.Name, target, file)
			continue
		}
		if config.File != "" && use.Mode == nil {
			if info, err := c.machine.Stat(config.File); err == nil {
				file.Mode |= uint32(info.Mode() & 0o111) // Docker mounts the file itself, so a script stays executable
			}
		}
		file.Content = c.within("configs", use.Source).readContent(types.FileObjectConfig(config))
		c.out.Mounts = append(c.out.Mounts, specfile.LocalMount{Position: at, Target: target, ReadOnly: true, File: file})
	}
}

// fileOf returns an empty file with the owner and the mode of a secret or a config.
func (c converter) fileOf(at specfile.Position, use types.FileReferenceConfig) *specfile.File {
	uid, badUser := strconv.ParseUint(cmp.Or(use.UID, "0"), 10, 32)
	gid, badGroup := strconv.ParseUint(cmp.Or(use.GID, "0"), 10, 32)
	mode := *cmp.Or(use.Mode, new(types.FileMode(0o444)))
	if badUser != nil || badGroup != nil || mode&^0o777 != 0 {
		c.refuse(at, "uid, gid or mode is not valid", `write numbers, such as uid: "70" and mode: 0400`)
	}
	return &specfile.File{UID: uint32(uid), GID: uint32(gid), Mode: uint32(mode)}
}
