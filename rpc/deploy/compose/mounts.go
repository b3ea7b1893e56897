package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

func (c converter) convertVolumes() {
	for i, mount := range c.in.Volumes {
		mount.Target = path.Join("/", mount.Target)
		at := c.at("volumes", mount.Target)
		options := cmp.Or(mount.Volume, &types.ServiceVolumeVolume{})
		switch {
		case mount.Type == types.VolumeTypeBind:
			if !c.convertSystemPath(at, mount) {
				c.convertBind(at, mount)
			}
		case mount.Type == types.VolumeTypeTmpfs:
			c.image.Guest.Tmpfs = append(c.image.Guest.Tmpfs, tmpfsOf(mount))
		case mount.Type != types.VolumeTypeVolume:
			c.allow(at, mount.Type, "use the type volume, bind or tmpfs")
		case mount.Source != "":
			c.spec.Volumes = append(c.spec.Volumes, &blixardv1.VolumeMount{
				Volume:     clusterName(c.model.Volumes[mount.Source].Name),
				Disk:       fmt.Sprint("mount-", i),
				MountPoint: mount.Target,
				ReadOnly:   mount.ReadOnly,
				NoCopy:     options.NoCopy,
				Subpath:    cleanSubpath(options.Subpath),
			})
		case mount.ReadOnly || options.NoCopy || options.Subpath != "":
			c.refuse(at, "an unnamed volume has no options", "name the volume")
		default:
			c.image.Volumes = append(c.image.Volumes, mount.Target)
		}
	}
	c.bindRepeatedVolumes()
	c.markLiveMounts()
	c.spec.BackupExclude = c.readLocalTargets("backup_exclude")
}

func cleanSubpath(subpath string) string {
	if clean := path.Clean(subpath); clean != "." {
		return clean
	}
	return ""
}

// markLiveMounts applies x-blixard.live.
func (c converter) markLiveMounts() {
	targets := c.readLocalTargets("live")
	for i, mount := range c.out.Mounts {
		if slices.Contains(targets, mount.Target) && !mount.IsSystemFile {
			c.out.Mounts[i].Live = true
		}
	}
}

// readLocalTargets returns a key of x-blixard that lists the targets of local mounts.
func (c converter) readLocalTargets(key string) (targets []string) {
	advice := "for the mount ./films:/media, write " + key + ": [/media]"
	options, _ := c.in.Extensions[extension].(mapping)
	values, isList := options[key].([]any)
	if options[key] != nil && !isList {
		c.refuse(c.at(extension, key), "the value is not a list", advice)
	}

	for _, value := range values {
		target := path.Clean(fmt.Sprint(value))
		isBound := slices.ContainsFunc(c.in.Volumes, func(mount types.ServiceVolumeConfig) bool {
			return mount.Type == types.VolumeTypeBind && path.Clean(mount.Target) == target
		})
		if !isBound {
			c.refuse(c.at(extension, key), fmt.Sprint("the service mounts no local path at ", value), advice)
			continue
		}
		targets = append(targets, target)
	}
	return targets
}

// bindRepeatedVolumes leaves one mount of each volume, because a VM has a disk only once. Its other paths become bind mounts.
func (c converter) bindRepeatedVolumes() {
	// A bind mount can't be more writable than its source, and would hide a source below it.
	sources := map[string]*blixardv1.VolumeMount{}
	for _, mount := range c.spec.Volumes {
		best := cmp.Or(sources[partOf(mount)], mount)
		isMoreWritable := best.ReadOnly && !mount.ReadOnly
		isShorter := best.ReadOnly == mount.ReadOnly && len(mount.MountPoint) < len(best.MountPoint)
		if isMoreWritable || isShorter {
			best = mount
		}
		sources[partOf(mount)] = best
	}

	var kept []*blixardv1.VolumeMount
	for _, mount := range c.spec.Volumes {
		source := sources[partOf(mount)]
		switch {
		case mount == source:
			kept = append(kept, mount)
		case bootspec.Within(source.MountPoint, []string{mount.MountPoint}):
			c.refuse(c.at("volumes", mount.MountPoint), "the read-only mount would hide a writable one of the same volume", "remove :ro")
		default:
			c.addBind(bootspec.Bind{Source: source.MountPoint, Target: mount.MountPoint, ReadOnly: mount.ReadOnly})
		}
	}
	c.spec.Volumes = kept
}

// partOf identifies what a mount shows. A service with several parts of one volume becomes a pod.
func partOf(mount *blixardv1.VolumeMount) string { return path.Join(mount.Volume, mount.Subpath) }

func (c converter) addBind(bind bootspec.Bind) {
	c.image.Guest.Binds = append(c.image.Guest.Binds, bind.String())
}

func tmpfsOf(mount types.ServiceVolumeConfig) string {
	var options []string
	if mount.ReadOnly {
		options = append(options, "ro")
	}
	if mount.Tmpfs != nil && mount.Tmpfs.Size != 0 {
		options = append(options, fmt.Sprint("size=", int64(mount.Tmpfs.Size)))
	}
	if mount.Tmpfs != nil && mount.Tmpfs.Mode != 0 {
		options = append(options, fmt.Sprintf("mode=%o", mount.Tmpfs.Mode))
	}
	if len(options) == 0 {
		return mount.Target
	}
	return mount.Target + ":" + strings.Join(options, ",")
}

const useDockerInVM = "run Docker inside a VM: see docs/guides/docker-in-a-vm.md"

// WhyNotMountable returns why no VM can mount a local path, and the alternative. Both are empty for a regular file or directory.
func WhyNotMountable(source string, mode fs.FileMode) (why, alternative string) {
	isKernelPath := bootspec.Within(source, []string{"/proc", "/sys", "/dev"}) && !bootspec.Within(source, []string{"/dev/shm"})
	switch name := path.Base(source); {
	case name == "docker.sock" || name == "podman.sock":
		return "a VM can't use the Docker socket, and no container runs beside it", "remove the mount, or " + useDockerInVM
	case !mode.IsDir() && !mode.IsRegular():
		return ownKernel + ", and can't use the sockets, FIFOs and devices of this machine", "connect over the network instead"
	case source == "/" || isKernelPath:
		return ownKernel + ", and can't use /proc, /sys and /dev of this machine", "mount a directory with regular files"
	}
	return "", ""
}

func (c converter) convertBind(at specfile.Position, mount types.ServiceVolumeConfig) {
	source, resolveErr := c.machine.Resolve(mount.Source)
	mode, statErr := c.modeOfSource(mount)

	// This mistake comes first, because the --allow-path that another error suggests would not help.
	if why, alternative := WhyNotMountable(cmp.Or(source, path.Clean(mount.Source)), mode); why != "" {
		c.refuse(at, why, alternative)
		return
	}
	if c.errors.Add(at, resolveErr) {
		return
	}
	if c.errors.Add(at, statErr) {
		return
	}
	c.out.Mounts = append(c.out.Mounts, specfile.LocalMount{
		Position: at,
		Source:   source,
		Target:   mount.Target,
		ReadOnly: mount.ReadOnly,
	})
}

// modeOfSource returns the mode of the source of a bind mount. A missing source counts as a directory, and is an error
// unless the mount creates it.
func (c converter) modeOfSource(v types.ServiceVolumeConfig) (fs.FileMode, error) {
	info, err := c.machine.Stat(v.Source)
	if err == nil {
		return info.Mode(), nil
	}

	isCreated := v.Bind != nil && bool(v.Bind.CreateHostPath)
	if isCreated && errors.Is(err, fs.ErrNotExist) {
		return fs.ModeDir, nil
	}
	return fs.ModeDir, err
}

func (c converter) convertSecrets() {
	for _, use := range c.in.Secrets {
		file := c.fileOf(c.at("secrets", use.Source), types.FileReferenceConfig(use))
		c.mountSecret(c.model.Secrets[use.Source].Name, cmp.Or(use.Target, use.Source), file)
	}
}

// mountSecret adds a secret to the spec, with the owner and the mode of a file.
func (c converter) mountSecret(name, target string, file *specfile.File) {
	c.spec.Secrets = append(c.spec.Secrets, &blixardv1.SecretMount{
		Secret: clusterName(name),
		Path:   strings.TrimPrefix(target, "/run/secrets/"),
		Uid:    file.UID,
		Gid:    file.GID,
		Mode:   fmt.Sprintf("%04o", file.Mode),
	})
}

// convertConfigs makes the content of each config a part of the spec, so a rollback restores it. An external config is a secret.
func (c converter) convertConfigs() {
	for _, use := range c.in.Configs {
		at := c.at("configs", use.Source)
		config := c.model.Configs[use.Source]
		target := path.Join("/", cmp.Or(use.Target, use.Source))
		file := c.fileOf(at, types.FileReferenceConfig(use))
		if config.External {
			c.mountSecret(config.Name, target, file)
			continue
		}

		// Docker mounts the file itself, so a script stays executable.
		if config.File != "" && use.Mode == nil {
			if info, err := c.machine.Stat(config.File); err == nil {
				file.Mode |= uint32(info.Mode() & 0o111)
			}
		}

		if config.File != "" {
			file.Origin = c.Relative(config.File)
		}
		file.Content = c.within("configs", use.Source).readContent(types.FileObjectConfig(config))
		c.out.Mounts = append(c.out.Mounts, specfile.LocalMount{Position: at, Target: target, ReadOnly: true, File: file})
	}
}

// fileOf returns an empty file with the owner and the mode of a secret or a config.
func (c converter) fileOf(at specfile.Position, use types.FileReferenceConfig) *specfile.File {
	uid, badUser := strconv.ParseUint(cmp.Or(use.UID, "0"), 10, 32)
	gid, badGroup := strconv.ParseUint(cmp.Or(use.GID, "0"), 10, 32)
	mode := types.FileMode(0o444)
	if use.Mode != nil {
		mode = *use.Mode
	}

	hasOtherBits := mode&^0o777 != 0
	if badUser != nil || badGroup != nil || hasOtherBits {
		c.refuse(at, "uid, gid or mode is not valid", `write numbers, such as uid: "70" and mode: 0400`)
	}
	return &specfile.File{UID: uint32(uid), GID: uint32(gid), Mode: uint32(mode)}
}
