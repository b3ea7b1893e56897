package compose

import (
	"maps"
	"slices"
	"strings"
)

// Support is how Blixard treats a key.
type Support int

const (
	// Supported keys are converted. Some of their values may be refused.
	Supported Support = iota
	// NoEffect keys are accepted, with a note in the plan.
	NoEffect
	// Refused keys end the deploy before anything changes.
	Refused
)

// KeyGroup has some keys of one parent, and all keys below them.
type KeyGroup struct {
	Support          Support
	Parent           string // * stands for a name; the items of a list have the path of the list
	Keys             string // separated by spaces
	Why, Alternative string
}

const (
	service   = "services.*"
	extension = "x-blixard"
	removeKey = "remove the key"
	ownKernel = "a VM has its own kernel"

	noHostDevices = "a VM can't open the devices of its host"
	usePCIDevices = "a spec file can pass PCI devices"
)

// Keys has all keys of the compose specification. Any other key is refused.
var Keys = []KeyGroup{
	{Keys: "name version include"},
	{Parent: extension, Keys: "backup copies cpu_model default_memory hypervisor kernel_version on_host_loss on_lease_end pod size template"},
	{Parent: service, Keys: "image pull_policy platform command entrypoint environment env_file user group_add working_dir stdin_open tty init"},
	{Parent: service, Keys: "hostname domainname container_name expose links network_mode mac_address extra_hosts dns dns_opt dns_search"},
	{Parent: service, Keys: "healthcheck depends_on restart stop_signal stop_grace_period labels label_file annotations extends profiles scale"},
	{Parent: service, Keys: "cpus cpu_count cpu_shares mem_limit mem_reservation pids_limit ulimits shm_size sysctls"},
	{Parent: service, Keys: "configs secrets tmpfs read_only privileged cap_add cap_drop security_opt devices pid ipc volumes_from"},
	{Parent: service + ".ports", Keys: "target published host_ip protocol mode"},
	{Parent: service + ".networks.*", Keys: "aliases ipv4_address mac_address priority gw_priority"},
	{Parent: service + ".volumes", Keys: "type source target read_only bind.create_host_path volume.nocopy volume.subpath tmpfs.size tmpfs.mode"},
	{Parent: service + ".build", Keys: "context dockerfile dockerfile_inline target args labels additional_contexts secrets.source secrets.target"},
	{Parent: service + ".build", Keys: "no_cache pull network extra_hosts shm_size ulimits platforms"},
	{Parent: service + ".deploy",
		Keys: "mode replicas labels placement.constraints placement.preferences restart_policy.condition restart_policy.max_attempts"},
	{Parent: service + ".deploy.resources", Keys: "limits.cpus limits.memory limits.pids reservations.cpus reservations.memory"},
	{Parent: service + ".deploy.update_config", Keys: "parallelism delay monitor failure_action order"},
	{Parent: service + "." + extension, Keys: "backup backup_exclude copies cpu_model domains hypervisor kernel_version live on_host_loss on_lease_end pod size template"},
	{Parent: "volumes.*", Keys: "name external labels driver x-blixard.size x-blixard.copies x-blixard.backup x-blixard.per_replica"},
	{Parent: "networks.*", Keys: "name external labels driver internal attachable enable_ipv4 enable_ipv6 ipam.driver ipam.config.subnet ipam.config.gateway"},
	{Parent: "secrets.*", Keys: "name external labels file environment"},
	{Parent: "configs.*", Keys: "name external file environment content"},

	{NoEffect, service, "logging attach", "the host stores the output of each VM, for 'blixard logs'", ""},
	{NoEffect, service, "develop", "a deploy does not watch files", ""},
	{NoEffect, service, "memswap_limit mem_swappiness oom_kill_disable oom_score_adj", "a VM has its own memory, and no swap space", ""},
	{NoEffect, service, "cgroup cgroup_parent userns_mode device_cgroup_rules isolation", ownKernel, ""},
	{NoEffect, service, "ports.name ports.app_protocol", "the key is only a description", ""},
	{NoEffect, service + ".volumes", "consistency bind.selinux bind.propagation", ownKernel, ""},
	{NoEffect, service + ".build", "cache_from cache_to provenance sbom isolation", "the builder uses its defaults", ""},
	{NoEffect, service + ".build", "tags", "a project must not replace the images in your builder", ""},
	{NoEffect, service + ".deploy", "restart_policy.delay restart_policy.window", "the delay of a restart grows with each failure", ""},
	{NoEffect, service + ".deploy", "rollback_config update_config.max_failure_ratio", "the first failure ends a deploy, and starts the rollback", ""},
	{NoEffect, service + ".deploy", "endpoint_mode", "each service has one address", ""},
	{NoEffect, "configs.*", "labels", "a config is part of its VMs", ""},

	{Refused, service, "uts", "a VM shares no namespace with its host", "use hostname"},
	{Refused, service, "gpus deploy.resources.reservations.devices deploy.resources.reservations.generic_resources",
		noHostDevices, "remove the key: " + usePCIDevices},
	{Refused, service, "runtime", "each image runs as a Linux program in a VM", "use an image that contains the runtime"},
	{Refused, service, "use_api_socket", "the key needs Docker's engine", useDockerInVM},
	{Refused, service, "provider models credential_spec", "the key needs Docker's engine", "run that program as a service"},
	{Refused, service, "cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpuset", "a VM has whole vCPUs", "use cpus"},
	{Refused, service, "blkio_config storage_opt", "a VM has its own disks", "use x-blixard.size, or limit the disks in a spec file"},
	{Refused, service, "external_links", "names resolve within a network", "join an external network"},
	{Refused, service, "pre_start post_start pre_stop umask", "a VM runs only the command of its service", "use a script as the entrypoint"},
	{Refused, service, "pull_refresh_after", "a tag is followed only on request", "use 'blixard deploy --pull'"},
	{Refused, service + ".networks.*", "ipv6_address link_local_ips interface_name driver_opts use_service_name_alias",
		"Blixard configures the interfaces and their names", removeKey},
	{Refused, service + ".volumes", "volume.labels image bind.recursive", "a VM mounts only volumes and directories", "use a named volume"},
	{Refused, service + ".build", "ssh privileged entitlements no_cache_filter secrets.uid secrets.gid secrets.mode",
		"a deploy does not pass this option to the builder", "build the image yourself, and use 'blixard image load'"},
	{Refused, service + ".deploy", "placement.max_replicas_per_node", "replicas are spread over the hosts without a limit", removeKey},
	{Refused, "volumes.*", "driver_opts", "a volume is a disk", "mount a local directory, or use x-blixard.size and x-blixard.copies"},
	{Refused, "networks.*", "driver_opts ipam.options ipam.config.ip_range ipam.config.aux_addresses", "Blixard routes its networks itself", removeKey},
	{Refused, "", "secrets.*.driver secrets.*.driver_opts secrets.*.template_driver configs.*.template_driver", "Blixard has no plugins", "use file"},
	{Refused, "", "jobs models", "Blixard runs only services", "use a service with restart: \"no\""},
}

// ExtensionHelp describes the keys of x-blixard for the manual.
var ExtensionHelp = map[string]struct{ Example, Description string }{
	"backup": {"hourly", "When the data is backed up: off, hourly, daily, weekly, a time such as '03:00' or 'sun 03:00', " +
		"or an interval such as 'every 6h' (default: the cluster's schedule)."},
	"backup_exclude": {"[/media]", "Mounts of local paths, by their targets, that backups leave out while they are shared with the host."},
	"copies":         {"3", "The number of hosts that keep the data, 1 to 3 (default on three or more machines: 2 for a service with a volume)."},
	"cpu_model":      {"EPYC-v3,+ibpb", "QEMU's CPU model, for live moves between hosts with different CPUs (default: the host's CPU)."},
	"default_memory": {"256m-4g", "The memory reservation and limit of the services that set none (default 128m-2g)."},
	"domains":        {"[shop.example.com]", "Public names at which the ingress serves the service with HTTPS, as NAME[:PORT][/PATH]. With http:// before it, a name is plain HTTP."},
	"hypervisor":     {"qemu", "qemu, cloud-hypervisor or firecracker (default: one on the host that can run the VM)."},
	"kernel_version": {"6.1.0-18-amd64", "Pin the service to a version of 'blixard kernel list' (default: each restart takes the current kernel)."},
	"live": {"[/media]", "Mounts of local paths, by their targets, that are shared with the host instead of copied. " +
		"Deploy on the server that has the files. The service stays there, and has no copies."},
	"on_host_loss": {"replace", "'wait' for a lost host, or 'replace' the VM on another host, if necessary with empty disks. " +
		"By default, a VM moves only if it loses no data. A VM that has a persistent disk can't change to 'replace'."},
	"on_lease_end": {"kill", "'suspend' or 'kill' the VM when its host has lost contact with the cluster (default suspend)."},
	"per_replica":  {"true", "Give each replica a volume of its own. The first replica keeps the existing volume."},
	"pod":          {"web", "Run in the same VM as this service, which saves the memory of one kernel."},
	"size":         {"50GiB", "The size of a volume, or how much a service can write outside of its volumes (default 20GiB)."},
	"template":     {`"off"`, "'off' makes the VM boot its own kernel, instead of sharing the memory of a template with other services (default auto)."},
}

// keyGroups has the group of each path in Keys, and nil for each parent of one. Paths begin with a dot.
var keyGroups = indexKeys()

func indexKeys() map[string]*KeyGroup {
	groups := map[string]*KeyGroup{}
	for _, group := range Keys {
		prefix := "."
		if group.Parent != "" {
			prefix += group.Parent + "."
		}

		for _, key := range strings.Fields(group.Keys) {
			path := prefix + key
			groups[path] = &group
			for path != "" {
				path = path[:strings.LastIndexByte(path, '.')]
				groups[path] = nil
			}
		}
	}
	return groups
}

// checkKeys reports each key below a value that is not supported. pattern is the path of the value in keyGroups.
func (r *reader) checkKeys(value any, pattern string, path []string) {
	list, _ := value.([]any)
	for _, item := range list {
		r.checkKeys(item, pattern, path)
	}

	children, isMapping := value.(mapping)
	isExtension := strings.HasSuffix(pattern, extension)
	if isExtension && value != nil && !isMapping {
		r.refuse(r.locate(path...), "the value is not a mapping", "write {copies: 2}")
	}

	for _, key := range slices.Sorted(maps.Keys(children)) {
		childPattern := pattern + "." + key
		if _, isName := keyGroups[pattern+".*"]; isName {
			childPattern = pattern + ".*"
		}
		childPath := append(slices.Clip(path), key)

		group, known := keyGroups[childPattern]
		isForeignExtension := strings.HasPrefix(key, "x-") && !strings.HasPrefix(key, extension)
		switch {
		case !known && isForeignExtension:
		// The extensions of other tools are ignored.
		case !known:
			r.refuse(r.locateKey(childPath...), "unknown key", "docs/reference/compose.md lists the supported keys")
		case group == nil:
			r.checkKeys(children[key], childPattern, childPath)
		case group.Support == NoEffect:
			r.noteNoEffect(r.locateKey(childPath...), group.Why)
		case key == "driver_opts" && hasOnlyEmptyValues(children[key]):
		// Files have such options for variables that are usually not set, and Docker ignores them.
		case group.Support == Refused:
			r.refuse(r.locateKey(childPath...), group.Why, group.Alternative)
		}
	}
}

func hasOnlyEmptyValues(value any) bool {
	options, _ := value.(mapping)
	for _, option := range options {
		if option != "" {
			return false
		}
	}
	return true
}
