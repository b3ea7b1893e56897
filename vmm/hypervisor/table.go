package hypervisor

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	image       = logv1.Capability_CAPABILITY_IMAGE
	nixos       = logv1.Capability_CAPABILITY_NIXOS
	program     = logv1.Capability_CAPABILITY_PROGRAM
	emulation   = logv1.Capability_CAPABILITY_EMULATION
	powerButton = logv1.Capability_CAPABILITY_POWER_BUTTON
	pause       = logv1.Capability_CAPABILITY_PAUSE
	snapshot    = logv1.Capability_CAPABILITY_SNAPSHOT
	migrate     = logv1.Capability_CAPABILITY_MIGRATE
	volumes     = logv1.Capability_CAPABILITY_VOLUMES
	shares      = logv1.Capability_CAPABILITY_SHARES
	networks    = logv1.Capability_CAPABILITY_NETWORKS
	userNetwork = logv1.Capability_CAPABILITY_USER_NETWORK
	hotplug     = logv1.Capability_CAPABILITY_HOTPLUG
	balloon     = logv1.Capability_CAPABILITY_BALLOON
	devices     = logv1.Capability_CAPABILITY_DEVICES
	machines    = logv1.Capability_CAPABILITY_MACHINE_TYPES
	cpuModels   = logv1.Capability_CAPABILITY_CPU_MODELS
	templates   = logv1.Capability_CAPABILITY_TEMPLATES
	agent       = logv1.Capability_CAPABILITY_AGENT
	copies      = logv1.Capability_CAPABILITY_COPIES
	console     = logv1.Capability_CAPABILITY_CONSOLE
)

// Table lists every kind in order of preference. QEMU is first, because it has the most capabilities.
// The state machine of the cluster validates specs with this table, so a change here changes how it applies the log.
var Table = withCapabilitySets([]Kind{
	{
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU,
		Name:       "QEMU",
		Program:    "qemu-system-x86_64",
		MaxVCPUs:   256,
		Met:        "7.2 without KVM, and 7.2 and 10.0 with nested KVM",
		answers: map[logv1.Capability]Answer{
			image: Yes, nixos: Yes, emulation: Yes, powerButton: Yes, pause: Yes, snapshot: Yes, migrate: Yes,
			volumes: Yes, shares: Yes, networks: Yes, userNetwork: Yes, balloon: Yes, devices: Yes,
			machines: Yes, cpuModels: Yes, templates: Yes, agent: Yes, console: Yes, copies: Yes,
			hotplug: NotYet,
		},
		why: map[logv1.Capability]string{
			program: "can't run programs (spec.process)",
		},
	},
	{
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		Name:       "cloud-hypervisor",
		Program:    "cloud-hypervisor",
		MaxVCPUs:   256,
		Met:        "53.0 and 55.0 with nested KVM",
		answers: map[logv1.Capability]Answer{
			image: Yes, nixos: Yes, powerButton: Yes, pause: Yes, snapshot: Yes, migrate: Yes,
			volumes: Yes, shares: Yes, networks: Yes, balloon: Yes, devices: Yes,
			agent: Yes, console: Yes, copies: Yes,
			hotplug: NotYet, templates: NotYet,
		},
		since: map[logv1.Capability]string{
			// Without the option image_type, a guest could change the format of its disk, and then read files of the host.
			volumes: "51",
			// Earlier versions pause a guest in the middle of its disk requests.
			migrate: "53",
		},
		sendsOnlyMemory: true,
		why: map[logv1.Capability]string{
			emulation:   "needs KVM",
			userNetwork: "has no user network",
			machines:    "has only one machine type",
			cpuModels:   "has no named CPU models",
			program:     "can't run programs (spec.process)",
		},
	},
	{
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER,
		Name:       "Firecracker",
		Program:    "firecracker",
		MaxVCPUs:   32,
		Met:        "1.16.1 and 1.19.0 with nested KVM, with and without its jailer",
		answers: map[logv1.Capability]Answer{
			image: Yes, nixos: Yes, powerButton: Yes, pause: Yes, snapshot: Yes,
			volumes: Yes, networks: Yes, balloon: Yes, agent: Yes, console: Yes, copies: Yes,
			templates: NotYet,
		},
		since: map[logv1.Capability]string{snapshot: "1.16"}, // with earlier versions, a restored guest may hang
		why: map[logv1.Capability]string{
			emulation:   "needs KVM",
			migrate:     "can't move a running guest",
			shares:      "can't share directories of its host",
			userNetwork: "has no user network",
			machines:    "has only one machine type",
			cpuModels:   "has no named CPU models",
			hotplug:     "can't change the devices of a running guest",
			devices:     "can't use PCI devices of its host",
			program:     "can't run programs (spec.process)",
		},
	},
	{
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Name:       "process",
		MaxVCPUs:   256,
		Met:        "Linux",
		answers: map[logv1.Capability]Answer{
			program: Yes, emulation: Yes, powerButton: Yes, pause: Yes,
		},
		why: map[logv1.Capability]string{
			balloon:   "runs a program, which has no balloon",
			machines:  "runs a program, which has no machine type",
			cpuModels: "runs a program, which uses the CPU of its host",
			templates: "runs a program, which doesn't boot",
			copies:    "runs a program, which has no disks",
			agent:     "runs a program, which has no agent",
			console:   "runs a program, which has no console",
			image:     "runs a program, and can't boot an image",
			nixos:     "runs a program, and can't boot what Nix builds",
		},
	},
})
