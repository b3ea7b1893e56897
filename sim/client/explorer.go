package client

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/lan"
)

// An explorer is a client that uses all of the API. Operations and fields come from the schema of
// the log, so new ones are covered automatically.
//
// Explorers use separate VMs, volumes, networks and snapshots. No sequential model describes them,
// so all checkers except that of histories apply.

// excludedOps lists the operations that explorers leave to others, with the reason.
var excludedOps = map[protoreflect.Name]string{
	"add_node":           "operators add machines, and start their daemons",
	"remove_node":        "operators remove machines that can be spared",
	"readmit":            "operators do, after a restore of the cluster",
	"confirm_old_off":    "the admin of a restore does, when it is true",
	"populate_volume":    "a server does, after a restore",
	"accept_volumes":     "the admin of a restore does",
	"set_voter":          "operators do, and return each vote before the end",
	"confirm_off":        "operators do, of machines that are off",
	"cordon":             "operators undo it before the end",
	"drain":              "operators undo it before the end",
	"set_settings":       "the fault Settle does, and extends the limits of the checkers",
	"stage_volumes":      "one client restores from backups, in a session",
	"restore_backup":     "as stage_volumes",
	"create_token":       "intruders and their admin do",
	"delete_token":       "intruders and their admin do",
	"login":              "intruders and their admin do",
	"set_role":           "intruders and their admin do",
	"delete_user":        "intruders and their admin do",
	"set_authority":      "intruders and their admin do",
	"record_audit_event": "the admin of the intruders does, in place of a server",
	"set_address":        "a leader does, for the fault Readdress",
	"enable_backups":     "the admin of package backups does",
	"disable_backups":    "the admin of package backups does",
	"request_backups":    "the admin of package backups does",
	"record_backup":      "the workers of package backups do",
}

// explored has the resource names of explorers, by kind. Some names are prefixes of others. The last
// character of a VM's name determines its source: see DrawSpec.
var explored = map[string][]string{
	"vm":       {"web", "web-1", "web-15", "web-2", "web-3"},
	"volume":   {"db", "db-1"},
	"network":  {"dmz", "dmz-1"},
	"snapshot": {"before", "before-1"},
	"secret":   {"key", "key-1"},
}

// Two VMs of explorers get another source than DrawSpec gives them.
const (
	exploredFlake     = "web-2"
	exploredContainer = "web-15"
)

// generatedPrefix starts the names that the cluster generates for the VMs of explorers.
const generatedPrefix = "job-"

// BackupPolicies are the values that clients give to the field backup of VMs and volumes.
var BackupPolicies = []string{"", "off", "every 10s", "every 20s"}

// vocabulary has valid values for string fields with a format, by the full or short name of the
// field.
var vocabulary = map[protoreflect.FullName][]string{
	"blixard.log.v1.NetworkSpec.cidr":                {"10.7.0.0/29", "10.8.0.0/24"},
	"blixard.log.v1.NetworkSpec.gateway":             {"10.7.0.2", "10.8.0.9"},
	"blixard.log.v1.NetworkSpec.bridge":              {"br0", "br1"},
	"blixard.log.v1.NetworkSpec.dns":                 {"10.0.0.1", "9.9.9.9"},
	"blixard.v1.Interface.address":                   {"10.0.0.77", "10.0.0.78"},
	"blixard.v1.PortForward.address":                 {"127.0.0.1", "192.168.7.1", "192.168.7.210", "0.0.0.0", "::", "10.0.0.1"},
	"blixard.v1.Interface.network":                   {"dmz", "dmz-1", vmspec.DefaultNetwork},
	"blixard.log.v1.AllowHostPortsOp.name":           {"dmz", "dmz-1", vmspec.DefaultNetwork},
	"address":                                        {"127.0.0.1", "10.0.0.1"},
	"blixard.log.v1.AddFloatingAddressOp.address":    {"192.168.7.210", "192.168.7.210", "192.168.7.211", lan.PrinterAddress, "192.168.7.1"},
	"blixard.log.v1.DeleteFloatingAddressOp.address": {"192.168.7.210", "192.168.7.211", lan.PrinterAddress},
	"blixard.log.v1.AcceptAddressesOp.addresses":     {world.ClaimedAddress},
	"cpu_model":                        world.CPUModels,
	"kernel_version":                   {"6.1"},
	"name_prefix":                      {generatedPrefix},
	"store_path":                       {"/nix/store/a", "/nix/store/b"},
	"host_links":                       {"br0", "eth0"},
	"host_credentials":                 {"/srv/0/key"},
	"blixard.v1.MicrovmMount.source":   {"/srv/0", "/srv/1", "/srv/0/c.img"},
	"backup_exclude":                   {"/srv/0", "/mnt/a"},
	"scratch_volumes":                  {"a.img", "b.img"},
	"other_storage":                    {"/srv/0"},
	"blixard.v1.MicrovmVolume.image":   {"a.img", "b.img"},
	"cidr6":                            {"fd00:7::/64"},
	"pci_devices":                      {"0000:01:00.0"},
	"directory":                        {"/var/lib/microvms/old"},
	"mac":                              {"02:00:00:00:00:0a", "02:00:00:00:00:0b"},
	"blixard.v1.HTTPProbe.host":        {"10.0.0.1"},
	"blixard.v1.HTTPProbe.path":        {"/health"},
	"source":                           {"/srv/0", "/srv/1"},
	"blixard.v1.NixosDisk.mount_point": {"/", "/", "/mnt/a", "/mnt/b"},
	"mount_point":                      {"/mnt/a", "/mnt/b"},
	"blixard.v1.NixosDisk.path":        {"a.img", "b.img", "/srv/0/c.img"},
	"blixard.v1.Flake.ref":             {"github:me/infra", "github:me/other"},
	"blixard.log.v1.UpdateVMOp.fields": {"vcpus", "memory_bytes", "require.rack", "restart_policy", "health.interval"},
	"blixard.log.v1.AnnounceArtifactOp.digest": {File(FileName(0)).Digest, File(containerFile).Digest},
	"blixard.log.v1.AddContainerOp.digest":     {File(containerFile).Digest},
	"blixard.log.v1.DeleteImageOp.name":        {"web:1", "db:latest", "sha256:" + File(containerFile).Digest},
	"reference":                                {"web:1", "db"},
	"references":                               {"web:1", "db:latest"},
	"unverified_references":                    {"db:latest"},
	"manifest_digest":                          {File("manifest").Digest},
	"agent":                                    {File("agent").Digest},
	"extra_hosts":                              {"db:10.0.0.5"},
	"blixard.v1.GuestOptions.dns":              {"9.9.9.9"},
	"blixard.v1.GuestOptions.devices":          {"/dev/fuse"},
	"cap_drop":                                 {"ALL", "NET_RAW"},
	"cap_add":                                  {"SYS_ADMIN"},
	"tmpfs":                                    {"/run", "/data:size=1m"},
	"binds":                                    {"/dev/null:/etc/motd:ro"},
	"ulimits":                                  {"nofile=64:128"},
	"sysctls":                                  {"vm.swappiness=1"},
	"blixard.v1.ContainerImage.volumes":        {"/mnt/a", "/cache"},
	"blixard.v1.SecretMount.mode":              {"0400"},
	"domains":                                  {"wanted.example.org", "shop.example.org:80"},
	"service":                                  {"shop/web", "db"},
	"blixard.v1.VMSpec.backup":                 BackupPolicies,
	"blixard.log.v1.VolumeSpec.backup":         BackupPolicies,
	"blixard.log.v1.SetVolumeBackupOp.backup": BackupPolicies,
	"working_dir": {"/srv", "/tmp"},

	"blixard.log.v1.UpdateFloatingAddressOp.address": {"192.168.7.210", "192.168.7.210", "192.168.7.211"},
}

// numbers is the vocabulary of numeric fields.
var numbers = map[protoreflect.FullName][]int64{
	"blixard.v1.HTTPProbe.status":             {200, 204},
	"blixard.log.v1.PowerOp.stop_grace_ms":    {0, 500, 30_000},
	"blixard.log.v1.DeleteVMOp.stop_grace_ms": {0, 500, 30_000},
	"port":                                   {80, 81},
	"host_port":                              {8000, 8001},
	"guest_port":                             {80},
	"cpu_shares":                             {0, 2, 512, 4096},
	"memory_reservation_bytes":               {64 << 20, 128 << 20},
	"vcpu_reservation":                       {1, 2},
	"vsock_cid":                              {3, 4},
	"bytes_per_second":                       {1 << 20, 1 << 24},
	"burst_bytes":                            {1 << 20, 1 << 24},
	"ops_per_second":                         {100, 1000},
	"blixard.log.v1.AnnounceArtifactOp.size": {int64(File(containerFile).SizeBytes)},
}

// containerFile is the root file system of a container image. Explorers announce it, and give it
// its names.
const containerFile = "{ file = r; }"

// clientOps are the operations that explorers use.
var clientOps = func() (list []protoreflect.FieldDescriptor) {
	fields := opFields()
	for i := range fields.Len() {
		field := fields.Get(i)
		cmd := &logv1.Command{}
		cmd.ProtoReflect().Mutable(field)
		if core.ClientOp(cmd) && excludedOps[field.Name()] == "" {
			list = append(list, field)
		}
	}
	return list
}()

// explore begins the next operation of an explorer.
func (c *client) explore() { c.beginCommand(c.drawCommand(drawOpField(c.choice))) }

// CommandSource returns a function that draws commands as an explorer does, but with any operation of the log.
// Such commands would ruin a run, so they are only for copies of the state.
func (p *Pool) CommandSource(stream string) func() *logv1.Command {
	scratch := &Pool{w: p.w, Workload: p.Workload}
	c := scratch.namedClient(0, stream)
	return func() *logv1.Command { return c.drawCommand(opFields().Get(c.choice.IntN(opFields().Len()))) }
}

// drawCommand draws a command with a field of Command.op.
func (c *client) drawCommand(field protoreflect.FieldDescriptor) *logv1.Command {
	cmd := &logv1.Command{}
	d := fieldDrawer{Rand: c.choice, w: c.w, c: c, op: field.Name()}
	d.fillMessage(cmd.ProtoReflect().Mutable(field).Message())

	// Some operations have fields that depend on each other.
	if op := cmd.GetPatchTags(); op != nil {
		op.Name = d.drawResourceName(op.Kind)
	}
	if op := cmd.GetAcceptAddresses(); op != nil {
		d.aimAcceptance(op)
	}
	if op := cmd.GetCreateVm(); op.GetNamePrefix() != "" && d.IntN(4) == 0 {
		op.Name = ""
	}
	if op := cmd.GetCreateVm(); op.GetShareNodeId() != 0 {
		op.ShareNodeId = d.drawHostOfShares(op.Spec)
	}
	if op := cmd.GetUpdateVm(); op != nil && d.IntN(2) == 0 {
		d.editSpec(op)
	}
	if kernel := cmd.GetSetKernel().GetKernel(); kernel != nil {
		avoidProgramKernel(kernel)
	}
	if op := cmd.GetAnnounceArtifact(); op != nil && op.Digest == File(FileName(0)).Digest {
		op.DiskBytes = ImageMiB << 20 // a server reads this from the file
	}

	if cmd.GetPatchTags() != nil || d.IntN(4) == 0 {
		cmd.Tags = &logv1.TagChange{}
		d.fillMessage(cmd.Tags.ProtoReflect())
	}
	cmd.Project = drawProject(d.Rand, cmd)
	return cmd
}

// aimAcceptance chooses the node whose addresses an explorer accepts. The request is valid only for addresses that the node
// reports, so in half of the cases the explorer copies them from the record, as an admin would.
func (d fieldDrawer) aimAcceptance(op *logv1.AcceptAddressesOp) {
	machine := chance.Pick(d.Rand, d.w.Machines...)
	op.Name = machine.NodeName
	if d.IntN(2) == 0 {
		op.Addresses = slices.Clone(d.w.Newest.Nodes[machine.ID].GetHost().GetNetwork().GetAddresses())
	}
}

// drawHostOfShares returns the id of a node, or 0 for a spec without shares. No client sets that field, and a server does only for shares.
func (d fieldDrawer) drawHostOfShares(spec *blixardv1.VMSpec) uint64 {
	if len(spec.AttachedShares()) == 0 {
		return 0
	}
	return chance.Pick(d.Rand, d.w.Machines...).ID
}

// drawOpField draws one of clientOps, with a preference for some.
func drawOpField(r *rand.Rand) protoreflect.FieldDescriptor {
	field := chance.Pick(r, clientOps...)
	if r.IntN(5) == 0 { // these have most of the fields
		field = opFields().ByName(chance.Pick[protoreflect.Name](r, "create_vm", "update_vm", "update_vm"))
	}
	if r.IntN(20) == 0 { // faults must find an address to disturb
		field = opFields().ByName("add_floating_address")
	}
	if r.IntN(20) == 0 { // a spec is refused unless its secrets exist
		field = opFields().ByName("put_secret")
	}

	// Deletions must be rarer, or few resources would exist.
	if strings.HasPrefix(string(field.Name()), "delete_") && r.IntN(3) > 0 {
		field = chance.Pick(r, clientOps...)
	}
	return field
}

// editSpec makes op send the present spec of its VM with at most one change, as 'vm edit' does. The
// result may be invalid.
func (d fieldDrawer) editSpec(op *logv1.UpdateVMOp) {
	if vm := d.w.Newest.VMs[op.Name]; vm != nil {
		op.Spec = proto.CloneOf(vm.WrittenSpec)
		op.Uid = vm.Uid
		op.SpecGeneration = vm.SpecGeneration
		d.varyField(op.Spec.ProtoReflect())
	}
}

// IsExplored reports whether a VM belongs to explorers or to the clients with containers or copies, whose
// operations have no sequential model.
func IsExplored(name string) bool {
	for _, prefix := range []string{generatedPrefix, "app-", copiedPrefix, tenantPrefix} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return slices.Contains(explored["vm"], name)
}

// fieldDrawer draws the fields of a message.
type fieldDrawer struct {
	*rand.Rand
	w  *world.World
	c  *client
	op protoreflect.Name // the field of Command.op that is being drawn
}

// resourceKind returns the key of explored that an operation or field refers to.
func (d fieldDrawer) resourceKind(name protoreflect.Name) string {
	if name == "set_copy_count" {
		return "volume"
	}
	for _, kind := range []string{"volume", "network", "snapshot", "secret"} {
		if strings.Contains(string(name), kind) {
			return kind
		}
	}
	return "vm"
}

// drawResourceName returns the name of a resource of the kind, which may not exist.
func (d fieldDrawer) drawResourceName(kind logv1.Kind) string {
	switch kind {
	case logv1.Kind_KIND_NODE:
		return chance.Pick(d.Rand, d.w.Machines...).NodeName
	case logv1.Kind_KIND_IMAGE:
		return File(FileName(0)).Digest
	}
	key := d.resourceKind(protoreflect.Name(strings.ToLower(kind.String())))
	return chance.Pick(d.Rand, explored[key]...)
}

// fillMessage sets the names, and each other field in half of the cases.
func (d fieldDrawer) fillMessage(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		if field := fields.Get(i); !d.skipsField(m, field) {
			d.fillField(m, field)
		}
	}
}

// skipsField decides whether fillMessage leaves a field unset.
func (d fieldDrawer) skipsField(m protoreflect.Message, field protoreflect.FieldDescriptor) bool {
	if !d.isRequired(m, field) && d.IntN(2) == 0 {
		return true
	}
	if field.Name() == "take_over" && nameOf(m) != exploredFlake { // other VMs would be refused
		return true
	}

	if field.Name() == "reuse_originals" { // importers name real paths
		return true
	}

	namesContainer := field.FullName() == "blixard.log.v1.PowerOp.container" || field.Name() == "stopped_containers"
	if namesContainer && (nameOf(m) != exploredContainer || d.IntN(2) == 0) { // as take_over
		return true
	}

	// Most combinations of a network's fields are refused.
	if field.Name() == "cidr6" && d.IntN(8) > 0 {
		return true
	}
	if m.Descriptor().Name() == "NetworkSpec" && d.IntN(2) == 0 {
		return true
	}

	oneof := field.ContainingOneof()
	return oneof != nil && m.WhichOneof(oneof) != nil
}

// isRequired reports whether a field is exempt from the even chance to stay unset.
func (d fieldDrawer) isRequired(m protoreflect.Message, field protoreflect.FieldDescriptor) bool {
	switch field.Name() {
	case "name", "spec", "key", "encrypted", "secret":
		return true
	}
	return m.Descriptor().Name() == "HostKey" || strings.HasSuffix(string(d.op), "_floating_address")
}

func (d fieldDrawer) fillField(m protoreflect.Message, field protoreflect.FieldDescriptor) {
	switch {
	case field.FullName() == "blixard.v1.VMSpec.require":
		key, value := d.drawHostLabel()
		m.Mutable(field).Map().Set(stringKey(key), protoreflect.ValueOfString(value))
	case field.FullName() == "blixard.log.v1.ContainerConfig.health":
		check := vmspec.CommandCheck("/check")
		m.Set(field, protoreflect.ValueOfMessage(check.ProtoReflect()))
	case isDuration(field):
		duration := &durationpb.Duration{Seconds: int64(1 + d.IntN(60))}
		m.Set(field, protoreflect.ValueOfMessage(duration.ProtoReflect()))
	case field.IsMap() || field.IsList():
		for range chance.Pick(d.Rand, 1, 1, 2, 3) {
			d.addElement(m, field)
		}
	case field.Message() != nil:
		d.fillNested(m, field)
	default:
		m.Set(field, d.drawScalar(field))
	}
}

// fillNested fills a field with a single message.
func (d fieldDrawer) fillNested(m protoreflect.Message, field protoreflect.FieldDescriptor) {
	switch nested := m.Mutable(field).Message().Interface().(type) {
	case *blixardv1.VMSpec:
		proto.Merge(nested, d.drawVMSpec(nameOf(m)))
	case *blixardv1.ImageRef:
		proto.Merge(nested, d.c.workload.drawFile(d.Rand))
	default:
		d.fillMessage(nested.ProtoReflect())
	}
}

// drawHostLabel returns a label that a host may have.
func (d fieldDrawer) drawHostLabel() (key, value string) {
	machine := chance.Pick(d.Rand, d.w.Machines...)
	switch d.IntN(3) {
	case 0:
		return "rack", "a"
	case 1:
		return "rack", "b"
	}
	return "name", machine.Name
}

func stringKey(key string) protoreflect.MapKey { return protoreflect.ValueOfString(key).MapKey() }

// addElement adds an element to a map or a list.
func (d fieldDrawer) addElement(m protoreflect.Message, field protoreflect.FieldDescriptor) {
	switch {
	case field.IsMap():
		key := chance.Pick(d.Rand, "a", "b")
		m.Mutable(field).Map().Set(stringKey(key), d.drawScalar(field.MapValue()))
	case field.Message() != nil:
		element := m.Mutable(field).List().AppendMutable()
		d.fillMessage(element.Message())
	default:
		m.Mutable(field).List().Append(d.drawScalar(field))
	}
}

// nameOf returns the name of the VM that a message is about.
func nameOf(m protoreflect.Message) string {
	if f := m.Descriptor().Fields().ByName("name"); f != nil && slices.Contains(explored["vm"], m.Get(f).String()) {
		return m.Get(f).String()
	}
	return explored["vm"][0]
}

// keptFields are the fields of DrawSpec that varyField must not replace, each with the reason.
var keptFields = map[protoreflect.FullName]string{
	"blixard.v1.VMSpec.process":       "an update changes nothing about what boots",
	"blixard.v1.VMSpec.boot":          "as process",
	"blixard.v1.VMSpec.nixos":         "as process",
	"blixard.v1.VMSpec.flake":         "as process",
	"blixard.v1.VMSpec.image":         "as process",
	"blixard.v1.VMSpec.pod":           "as process",
	"blixard.v1.Pod.containers":       "as process",
	"blixard.v1.BootImage.containers": "as process",
	"blixard.v1.BootImage.program":    "as process",
	"blixard.v1.VMSpec.hypervisor":    "the hosts have one for each kind",
	"blixard.v1.VMSpec.on_host_loss":  "it goes with the disks",
	"blixard.v1.VMSpec.volumes":       "as on_host_loss",
	"blixard.v1.VMSpec.shares":        "not every host has them",
	"blixard.v1.VMSpec.interfaces":    "drawImage draws their kinds",
	"blixard.v1.VMSpec.devices":       "as interfaces",
}

// varyField redraws one field of a message, or of a nested message.
func (d fieldDrawer) varyField(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	if fields.Len() == 0 {
		return
	}

	field := fields.Get(d.IntN(fields.Len()))
	if source := m.Descriptor().Oneofs().ByName("source"); source != nil {
		// The source has as many fields as all the rest.
		if current := m.WhichOneof(source); m.Has(current) && d.IntN(2) == 0 {
			field = current
		}
	}

	// A field that must be kept can only be varied in its parts.
	isKept := keptFields[field.FullName()] != ""
	hasParts := field.Message() != nil && !field.IsMap() && !isDuration(field)
	if hasParts && m.Has(field) {
		if isKept || d.IntN(2) == 0 {
			d.varyField(d.drawPart(m, field))
			return
		}
	}
	if !isKept {
		d.fillField(m, field)
	}
}

// drawPart returns the message in a field or, of a list, one of its messages.
func (d fieldDrawer) drawPart(m protoreflect.Message, field protoreflect.FieldDescriptor) protoreflect.Message {
	if !field.IsList() {
		return m.Mutable(field).Message()
	}
	list := m.Mutable(field).List()
	return list.Get(d.IntN(list.Len())).Message()
}

func (d fieldDrawer) drawScalar(field protoreflect.FieldDescriptor) protoreflect.Value {
	switch field.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(d.IntN(2) == 0)
	case protoreflect.EnumKind:
		values := field.Enum().Values()
		return protoreflect.ValueOfEnum(values.Get(d.IntN(values.Len())).Number())
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(d.drawString(field))
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(d.drawString(field)))
	}

	n := d.drawNumber(field)
	switch field.Kind() {
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(int32(n))
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(uint32(n))
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(n)
	case protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(uint64(n))
	}
	panic(fmt.Sprintf("sim: explorers draw no %v, as of %s", field.Kind(), field.FullName()))
}

// drawNumber draws a value that suits the unit of a numeric field.
func (d fieldDrawer) drawNumber(field protoreflect.FieldDescriptor) int64 {
	small := int64(d.IntN(4))
	if values := valuesFor(numbers, field); values != nil {
		return chance.Pick(d.Rand, values...)
	}

	switch name := string(field.Name()); {
	case strings.HasSuffix(name, "_mib"):
		return 64 << d.IntN(8)
	case isWholeMiB(field):
		return (64 * blixardv1.MiB) << d.IntN(8)
	case strings.HasSuffix(name, "_ms"):
		return 1000 * int64(1+d.IntN(60))
	}
	return small
}

func isDuration(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() == "google.protobuf.Duration"
}

// isWholeMiB reports whether a field is the size of a spec's memory or disk.
func isWholeMiB(f protoreflect.FieldDescriptor) bool {
	isOfSpec := f.ParentFile().Package() == "blixard.v1"
	return isOfSpec && f.Parent().Name() != "ImageRef" && strings.HasSuffix(string(f.Name()), "_bytes")
}

// valuesFor returns the values that a table has for a field.
func valuesFor[T any](table map[protoreflect.FullName][]T, f protoreflect.FieldDescriptor) []T {
	if list := table[f.FullName()]; list != nil {
		return list
	}
	return table[protoreflect.FullName(f.Name())]
}

func (d fieldDrawer) drawString(f protoreflect.FieldDescriptor) string {
	if values := valuesFor(vocabulary, f); values != nil {
		return chance.Pick(d.Rand, values...)
	}

	switch f.Name() {
	case "name":
		return chance.Pick(d.Rand, explored[d.resourceKind(d.op)]...)
	case "vm", "volume", "network", "snapshot", "secret":
		return chance.Pick(d.Rand, explored[string(f.Name())]...)
	case "host", "to", "node", "from":
		return chance.Pick(d.Rand, d.w.Machines...).NodeName
	case "uid":
		return d.drawUID()
	case "digest":
		return File(FileName(0)).Digest
	}
	return chance.Pick(d.Rand, "a", "b", "c")
}

// drawUID returns the uid of a resource of the operation's kind, not necessarily the named one.
func (d fieldDrawer) drawUID() string {
	kind := d.resourceKind(d.op)
	name := chance.Pick(d.Rand, explored[kind]...)

	uid := ""
	switch kind {
	case "vm":
		uid = d.w.Newest.VMs[name].GetUid()
	case "volume":
		uid = d.w.Newest.Volumes[name].GetUid()
	case "snapshot":
		uid = d.w.Newest.Snapshots[name].GetUid()
	}

	if uid == "" {
		return "1-1"
	}
	return uid
}
