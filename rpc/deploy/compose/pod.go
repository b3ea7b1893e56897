package compose

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// convertInactive converts what the services of other profiles share, so that their pods exist before they join.
// Their mistakes are reported only when they are selected.
func (r *reader) convertInactive() {
	model := *r.model
	model.Services = r.model.AllServices()
	lenient := newReader(r.machine, r.Dir)
	lenient.Name = r.Name
	lenient.model = &model
	lenient.documents = r.documents

	for _, name := range r.Inactive {
		in := model.Services[name]
		part := types.ServiceConfig{Name: name}
		part.Volumes = in.Volumes
		part.VolumesFrom = in.VolumesFrom
		part.NetworkMode = in.NetworkMode
		part.Pid = in.Pid
		part.Ipc = in.Ipc
		part.DependsOn = in.DependsOn
		part.Deploy = in.Deploy
		part.Extensions = in.Extensions
		r.Unselected = append(r.Unselected, lenient.within("services", name).convertService(part))
	}
}

// convertLinks converts the keys that put a service into the pod of another one.
func (c converter) convertLinks() {
	in := c.in
	links := &c.out.Links
	links.Network = c.ownerOf("network_mode", in.NetworkMode, "none", "bridge", "default")
	links.PID = c.ownerOf("pid", in.Pid)
	links.IPC = c.ownerOf("ipc", in.Ipc, "private", "shareable")

	for _, entry := range in.VolumesFrom {
		source, isReadOnly := strings.CutSuffix(strings.TrimSuffix(entry, ":rw"), ":ro")
		if !strings.HasPrefix(source, types.ContainerPrefix) {
			source = types.ServicePrefix + source
		}
		owner := c.ownerOf("volumes_from", source)
		if isReadOnly {
			owner += ":ro"
		}
		links.Volumes = append(links.Volumes, owner)
	}
}

// ownerOf returns the service that a value such as service:db names, or "" for one of the values that share nothing.
func (c converter) ownerOf(key, value string, unshared ...string) string {
	if value == "" || slices.Contains(unshared, value) {
		return ""
	}
	for _, name := range sortedKeys(c.model.Services) {
		container := cmp.Or(c.model.Services[name].ContainerName, c.Name+"-"+name+"-1")
		if value == types.ServicePrefix+name || value == types.ContainerPrefix+container {
			return name
		}
	}

	alternative := "name a service of the project, or remove the key"
	if key == "network_mode" {
		alternative = "remove the key and publish ports: services find each other by name"
	}
	c.refuse(c.at(key), ownKernel+", which only the services of one project can share", alternative)
	return ""
}

// convertPod applies the x-blixard.pod of a scope.
func (c converter) convertPod(from scope, extensions types.Extensions) {
	options, _ := extensions[extension].(mapping)
	if options["pod"] == nil {
		return
	}

	name := fmt.Sprint(options["pod"])
	if _, isActive := c.model.Services[name]; !isActive && !slices.Contains(c.Inactive, name) {
		c.refuse(from.at(extension, "pod"), fmt.Sprintf("the project has no service %.80q", name), "name a service to share a VM with, as in pod: web")
	}
	c.out.Links.Pod = name
}

// needsOwnKernel records a key that is accepted only because the service has all of its guest. In Docker it would have
// an effect among the containers of a pod.
func (c converter) needsOwnKernel(at specfile.Position) {
	c.out.NeedsOwnKernel = append(c.out.NeedsOwnKernel, at.String())
}

func (c converter) findKeysForOwnKernel() {
	in := c.in
	if in.Cgroup == "host" {
		c.needsOwnKernel(c.at("cgroup"))
	}
	if in.OomScoreAdj != 0 {
		c.needsOwnKernel(c.at("oom_score_adj"))
	}
	if len(in.DeviceCgroupRules) > 0 && !in.Privileged {
		c.needsOwnKernel(c.at("device_cgroup_rules"))
	}

	for _, mount := range in.Volumes {
		exportsMounts := mount.Bind != nil && strings.HasSuffix(mount.Bind.Propagation, "shared")
		writesCgroups := path.Clean(mount.Source) == cgroupPath && !mount.ReadOnly && !in.Privileged
		if exportsMounts || writesCgroups {
			c.needsOwnKernel(c.at("volumes", mount.Target))
		}
	}
}

// convertDevices accepts the devices that each guest has.
func (c converter) convertDevices() {
	for _, device := range c.in.Devices {
		keepsPath := device.Target == "" || device.Target == device.Source
		if !keepsPath || !slices.Contains(guestDevices, device.Source) {
			c.refuse(c.at("devices"), noHostDevices, "keep only /dev/fuse and /dev/net/tun; "+usePCIDevices)
			return
		}
		c.addDevice(device.Source)
	}
}

func (c converter) addDevice(path string) {
	if guest := c.image.Guest; !slices.Contains(guest.Devices, path) {
		guest.Devices = append(guest.Devices, path)
	}
}
