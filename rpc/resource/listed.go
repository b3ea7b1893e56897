package resource

import (
	"encoding/json"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/vmspec"
)

// A rule returns what a viewer reads of one text in a field of holder. key is that of a map's entry, and otherwise "".
// The nil rule shows the whole field. A listed map always shows its keys.
type rule func(holder proto.Message, key, value string) string

// listedFields has each field of the public API whose text a viewer may read. docs/spec/security.md describes it for users.
//
// List a field only if it is a name, an address, a path, or a sentence that Blixard builds from those. Never list what a
// user passes to a program or to Nix, nor what quotes their output, nor a hash of it.
var listedFields = listFields(map[string]string{
	// Specs.
	"VMSpec":         "cpu_model kernel_version require service domains backup backup_exclude scratch_volumes",
	"Container":      "name service domains network_of pid_of ipc_of volumes_from",
	"Dependency":     "name",
	"SecretMount":    "secret path variable mode",
	"ImageRef":       "digest",
	"ContainerImage": "reference user volumes stop_signal",
	"MountedFiles":   "mount_point",
	"Program":        "user stop_signal file_paths image",
	"GuestOptions":   "tmpfs ulimits groups cap_drop cap_add binds devices",
	"Disk":           "name",
	"Nixos":          "flake_modules",
	"NixosDisk":      "path mount_point",
	"NixosModule":    "flake_part",
	"Kernel":         "package",
	"Flake":          "attribute source_node",
	"ImportedPath":   "path image",
	"MovedTap":       "tap network address mac",
	"MicrovmConfig":  "host_interfaces pci_devices host_links other_storage host_credentials",
	"MicrovmVolume":  "image",
	"MicrovmMount":   "source mount_point",
	"Interface":      "network address mac aliases",
	"TapInterface":   "name bridge",
	"PortForward":    "address",
	"VolumeMount":    "volume disk mount_point subpath",
	"Share":          "tag source mount_point user",
	"DeviceRequest":  "kind",
	"TCPProbe":       "host",
	"HTTPProbe":      "host",

	"IngressInterface": "mac cidr",

	// VMs. The handler writes an explanation from WithoutCauses.
	"VM":                   "name uid project",
	"VMStatus":             "reason node memory_message restore_snapshot copy_nodes host_loss_risk importing",
	"VMFailure":            "reason",
	"BootReport":           "failed_units missing_addresses",
	"VMKernel":             "version",
	"VMInterface":          "network address mac address6 service_address service_address6",
	"VMVolume":             "volume uid",
	"VMDisk":               "name uid node missing volume",
	"VMDevice":             "kind address",
	"VMBuild":              "nodes prebuild_nodes",
	"VMMigration":          "from to",
	"VMGeneration":         "packages",
	"MemoryExcess":         "vm",
	"PortConflict":         "node program missing_address",
	"ListVMsResponse":      "next_page_token",
	"ExplainVMResponse":    "summary",
	"PlacementVerdict":     "node reasons obstacle_keys",
	"HostTie":              "vm kind subject advice",
	"StreamVMLogsResponse": "data position",
	"SavedTail":            "node",
	"ListVMStatsResponse":  "unreachable_nodes",
	"VMStats":              "name uid node",
	"HostKey":              "name public_key age_recipient",

	// Images, snapshots and secrets.
	"Image":                   "name uid labels",
	"ImageSpec":               "digest",
	"ImageStatus":             "nodes vms",
	"ContainerConfig":         "references manifest_digest architecture user stop_signal volumes exposed_ports",
	"ListImagesResponse":      "next_page_token",
	"GuestKernel":             "version distribution",
	"GetCheckerImageResponse": "archive",
	"Snapshot":                "name uid project",
	"SnapshotSpec":            "vm vm_uid",
	"SnapshotStatus":          "message node hypervisor_version machine digest",
	"ListSnapshotsResponse":   "next_page_token",
	"Secret":                  "name uid project",
	"SecretStatus":            "vms",

	// Storage.
	"Volume":                    "name uid project",
	"VolumeSpec":                "backup",
	"VolumeStatus":              "message node",
	"VolumeUser":                "vm",
	"Replication":               "restart_vm recover_from repair_from",
	"VolumeCopy":                "node message",
	"ListVolumesResponse":       "next_page_token",
	"OrphanedVolume":            "id name node",
	"OrphanedDisk":              "id node vm vm_uid disk reason path",
	"OrphanedCopy":              "id node path",
	"TrashForecast":             "disk nodes",
	"ListOrphanedDisksResponse": "unreachable_nodes",
	"NodeSpace":                 "node problem",
	"SpaceUsage":                "advice",
	"SpaceItem":                 "name",

	// Backups. A target can't contain a password.
	"BackupStatus":        "uncovered pruning_warning",
	"BackupSettings":      "target server schedule time_zone",
	"BackupSubject":       "name volumes schedule shares uncovered_paths",
	"BackupAttempt":       "server backup_id message advice",
	"BackupWriter":        "cluster_id",
	"Backup":              "id name project cluster_id volumes notes",
	"ListBackupsResponse": "damage",

	// Networks.
	"Network":              "name uid project",
	"NetworkSpec":          "cidr gateway bridge dns",
	"NetworkStatus":        "cidr6",
	"NetworkAddress":       "address vm node service",
	"ListNetworksResponse": "next_page_token",
	"Address":              "address uid service",
	"AddressStatus":        "node message",
	"Ingress":              "vm node message addresses",
	"Domain":               "name owner",
	"DomainStatus":         "issuer reason advice",
	"FirewallFinding":      "nodes reason message command",

	// Nodes.
	"BlockedService":              "node service directory vm vm_uid",
	"ListBlockedServicesResponse": "unreachable_nodes",

	"Node": "name uid labels",
	"NodeStatus": "address version message reason details shared_paths unreachable_peers cgroup_controllers vote_message " +
		"freeze_message unaccepted_addresses",
	"NodeHypervisor":       "version",
	"NarrowPath":           "node",
	"ListNodesResponse":    "next_page_token",
	"DrainMove":            "vm node target message awaited_replica",
	"DrainCopy":            "volume target node",
	"DrainSystem":          "vm target",
	"RehearseLossResponse": "next_page_token",
	"Loss":                 "name nodes critical_servers unavailable_volumes degraded_volumes absent_nodes non_freezing_nodes",
	"LossVM":               "vm node target reason message",
	"LossAddress":          "address target blocked_ports",

	// The cluster.
	"Cluster":             "id",
	"ClusterStatus":       "node leader message version state_hash reached_hosts rehearsal backups",
	"Event":               "type vm vm_uid node principal advice",
	"ListEventsResponse":  "next_page_token",
	"Alert":               "type subject advice",
	"Removal":             "name uid",
	"Lock":                "name owner",
	"LoginResponse":       "certificates cluster_id",
	"User":                "name key",
	"ServerKey":           "name address key",
	"CheckAccessResponse": "principal",
	"Authority":           "certificate fingerprint",
	"Eviction":            "name",
}, map[string]rule{
	"ContainerImage.env":  keysOnly,
	"Program.env":         keysOnly,
	"Process.env":         keysOnly,
	"ContainerConfig.env": keysOnly,

	"VM.labels":        label,
	"Container.labels": label,
	"Snapshot.labels":  label,
	"Secret.labels":    label,
	"Volume.labels":    label,
	"Network.labels":   label,

	"VM.annotations":        annotation,
	"Container.annotations": annotation,
	"Snapshot.annotations":  annotation,
	"Secret.annotations":    annotation,
	"Volume.annotations":    annotation,
	"Network.annotations":   annotation,
	"Image.annotations":     annotation,
	"Node.annotations":      annotation,

	"Flake.ref": func(_ proto.Message, _, ref string) string { return ifLocal(ref) },

	"VMStatus.message":     statusMessage,
	"VMFailure.message":    statusMessage,
	"VMMigration.message":  migrationMessage,
	"Event.message":        eventMessage,
	"Alert.message":        alertMessage,
	"DomainStatus.message": func(_ proto.Message, _, message string) string { return withoutCause(message) },
})

// listFields returns the rules by the full names of their fields. whole has the names of the fields of each message that need no rule.
func listFields(whole map[string]string, partly map[string]rule) map[protoreflect.FullName]rule {
	const prefix = "blixard.v1."
	rules := map[protoreflect.FullName]rule{}
	for message, fields := range whole {
		for field := range strings.FieldsSeq(fields) {
			rules[protoreflect.FullName(prefix+message+"."+field)] = nil
		}
	}
	for field, show := range partly {
		rules[protoreflect.FullName(prefix+field)] = show
	}
	return rules
}

func keysOnly(proto.Message, string, string) string { return vmspec.HiddenValue }

// IsListedLabel reports whether a viewer reads the value of a resource's label. A compose file may put any variable into a
// label, such as the key of an API for a dashboard. So of a project's labels, only that which Blixard sets is listed.
func IsListedLabel(resource any, key string) bool {
	owned, ok := resource.(interface{ GetProject() string })
	return (ok && owned.GetProject() == "") || key == "blixard/container-name"
}

func label(holder proto.Message, key, value string) string {
	if IsListedLabel(holder, key) {
		return value
	}
	return vmspec.HiddenValue
}

// annotation shows the annotations by which commands find the services and the mounts of a project.
func annotation(_ proto.Message, key, value string) string {
	switch key {
	case "blixard/mount-sources":
		return value
	case vmspec.RecordAnnotation, vmspec.ContainerAnnotation:
		var record map[string]any
		if json.Unmarshal([]byte(value), &record) == nil {
			reduced, _ := json.Marshal(reduceRecord("", record)) // it has only the types of JSON
			return string(reduced)
		}
	}
	return vmspec.HiddenValue
}

// listedInRecord has the keys of a rollout.Record whose text is shown.
var listedInRecord = []string{"user", "service", "jobs", "takeOver", "backup", "failedUnits"}

// reduceRecord is Reduce for the value of a key in the JSON of a rollout.Record.
func reduceRecord(key string, value any) any {
	switch value := value.(type) {
	case map[string]any:
		for inner, entry := range value {
			value[inner] = reduceRecord(inner, entry)
		}
	case []any:
		for i, element := range value {
			value[i] = reduceRecord(key, element)
		}
	case string:
		if key == "source" {
			return ifLocal(value)
		}
		if !slices.Contains(listedInRecord, key) {
			return vmspec.HiddenValue
		}
	}
	return value
}

// ifLocal shows the place of a project's files if that is a path. Any part of a URL may be a token.
func ifLocal(source string) string {
	if path.IsAbs(source) {
		return source
	}
	return vmspec.HiddenValue
}
