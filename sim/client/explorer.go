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
	"add_node":        "operators add machines, and start their daemons",
	"remove_node":     "operators remove machines that can be spared",
	"readmit":         "operators do, after a restore of the cluster",
	"confirm_old_off": "the admin of a restore does, when it is true",
	"accept_volumes":  "the admin of a restore does",
	"set_vote":        "operators do, and return each vote before the end",
	"confirm_off":     "operators do, of machines that are off",
	"cordon":          "operators undo it before the end",
	"drain":           "operators undo it before the end",
	"set_settings":    "the fault Settle does, and extends the limits of the checkers",
	"add_snapshot":    "clients bring backups, with their files",
	"create_token":    "intruders and their admin do",
	"delete_token":    "intruders and their admin do",
	"login":           "intruders and their admin do",
	"set_role":        "intruders and their admin do",
	"delete_user":     "intruders and their admin do",
	"set_authority":   "intruders and their admin do",
	"set_address":     "a leader does, for the fault Readdress",
	"snapshot_added":  "hosts report it",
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

// generatedPrefix starts the names that the cluster generates for the VMs of explorers.
const generatedPrefix = "job-"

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
	"name_prefix":                                    {generatedPrefix},
	"store_path":                                     {"/nix/store/a", "/nix/store/b"},
	"host_links":                                     {"br0", "eth0"},
	"host_paths":                                     {"/srv/0", "/srv/1"},
	"host_volumes":                                   {"/srv/0/c.img"},
	"other_storage":                                  {"/srv/0"},
	"blixard.v1.MicrovmVolume.image":                 {"a.img", "b.img"},
	"cidr6":                                          {"fd00:7::/64"},
	"pci_devices":                                    {"0000:01:00.0"},
	"directory":                                      {"/var/lib/microvms/old"},
	"mac":                                            {"02:00:00:00:00:0a", "02:00:00:00:00:0b"},
	"blixard.v1.HTTPProbe.host":                      {"10.0.0.1"},
	"blixard.v1.HTTPProbe.path":                      {"/health"},
	"source":                                         {"/srv/0", "/srv/1"},
	"blixard.v1.NixosDisk.mount_point":               {"/", "/", "/mnt/a", "/mnt/b"},
	"mount_point":                                    {"/mnt/a", "/mnt/b"},
	"blixard.v1.NixosDisk.path":                      {"a.img", "b.img", "/srv/0/c.img"},
	"blixard.v1.Flake.ref":                           {"github:me/infra", "github:me/other"},
	"blixard.log.v1.UpdateVMOp.fields":               {"vcpus", "memory_bytes", "require.rack", "restart_policy", "health.interval"},
	"blixard.log.v1.AnnounceOp.digest":               {File(FileName(0)).Digest, File(containerFile).Digest},
	"blixard.log.v1.AddContainerOp.digest":           {File(containerFile).Digest},
	"blixard.log.v1.DeleteImageOp.name":              {"web:1", "db:latest", "sha256:" + File(containerFile).Digest},
	"reference":                                      {"web:1", "db"},
	"references":                                     {"web:1", "db:latest"},
	"manifest_digest":                                {File("manifest").Digest},
	"agent":                                          {File("agent").Digest},
	"extra_hosts":                                    {"db:10.0.0.5"},
	"blixard.v1.GuestOptions.dns":                    {"9.9.9.9"},
	"cap_drop":                                       {"ALL", "NET_RAW"},
	"cap_add":                                        {"SYS_ADMIN"},
	"tmpfs":                                          {"/run", "/data:size=1m"},
	"ulimits":                                        {"nofile=64:128"},
	"sysctls":                                        {"vm.swappiness=1"},
	"blixard.v1.ContainerImage.volumes":              {"/mnt/a", "/cache"},
	"blixard.v1.SecretMount.mode":                    {"0400"},
	"service":                                        {"shop/web", "db"},
	"working_dir":                                    {"/srv", "/tmp"},
}

// numbers is the vocabulary of numeric fields.
var numbers = map[protoreflect.FullName][]int64{
	"blixard.v1.HTTPProbe.status":             {200, 204},
	"blixard.log.v1.PowerOp.stop_grace_ms":    {0, 500, 30_000},
	"blixard.log.v1.DeleteVMOp.stop_grace_ms": {0, 500, 30_000},
	"port":                           {80, 81},
	"host_port":                      {8000, 8001},
	"guest_port":                     {80},
	"cpu_shares":                     {0, 2, 512, 4096},
	"vsock_cid":                      {3, 4},
	"bytes_per_second":               {1 << 20, 1 << 24},
	"burst_bytes":                    {1 << 20, 1 << 24},
	"ops_per_second":                 {100, 1000},
	"blixard.log.v1.AnnounceOp.size": {int64(File(containerFile).SizeBytes)},
}

// containerFile is the root file system of a container image. Explorers announce it, and give it
// its names.
const containerFile = "{ file = r; }"

// clientOps are the operations that explorers use.
var clientOps = func() (list []protoreflect.FieldDescriptor) {
	fields := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range fields.Len() {
		cmd := &logv1.Command{}
		cmd.ProtoReflect().Mutable(fields.Get(i))
		if core.ClientOp(cmd) && excludedOps[fields.Get(i).Name()] == "" {
			list = append(list, fields.Get(i))
		}
	}
	return list
}()

// explore begins the next operation of an explorer.
func (c *client) explore() {
	f := chance.Pick(c.choice, clientOps...)
	if c.choice.IntN(5) == 0 { // these have most of the fields
		f = f.ContainingMessage().Fields().ByName(chance.Pick[protoreflect.Name](c.choice, "create_vm", "update_vm", "update_vm"))
	}
	if c.choice.IntN(20) == 0 { // faults must find an address to disturb
		f = f.ContainingMessage().Fields().ByName("add_floating_address")
	}
	if c.choice.IntN(20) == 0 { // a spec is refused unless its secrets exist
		f = f.ContainingMessage().Fields().ByName("put_secret")
	}
	if strings.HasPrefix(string(f.Name()), "delete_") && c.choice.IntN(3) > 0 { // fewer deletions, or few resources would exist
		f = chance.Pick(c.choice, clientOps...)
	}
	cmd := &logv1.Command{}
	d := fieldDrawer{c.choice, c.w, c, f.Name()}
	d.fillMessage(cmd.ProtoReflect().Mutable(f).Message())
	if op := cmd.GetTagOnly(); op != nil {
		op.Name = d.drawResourceName(op.Kind)
	}
	if op := cmd.GetCreateVm(); op.GetNamePrefix() != "" && d.IntN(4) == 0 {
		op.Name = ""
	}
	if op := cmd.GetUpdateVm(); op != nil && d.IntN(2) == 0 {
		d.editSpec(op)
	}
	if cmd.GetTagOnly() != nil || d.IntN(4) == 0 {
		cmd.Tags = &logv1.TagChange{}
		d.fillMessage(cmd.Tags.ProtoReflect())
	}
	c.beginCommand(cmd)
}

// editSpec makes op send the present spec of its VM with at most one change, as 'vm edit' does. The
// result may be invalid.
func (d fieldDrawer) editSpec(op *logv1.UpdateVMOp) {
	if vm := d.w.Newest.VMs[op.Name]; vm != nil {
		op.Spec = logv1.Clone(vm.WrittenSpec)
		op.Uid = vm.Uid
		op.SpecGeneration = vm.SpecGeneration
		d.varyField(op.Spec.ProtoReflect())
	}
}

func (c *client) beginCommand(cmd *logv1.Command) {
	world.Emit(c.w, CallBegun{Call: Call{Client: c.index, Verb: Explore, Name: OpName(cmd), Command: cmd}})
	c.beginOp(&Operation{Verb: Explore, Name: OpName(cmd), Command: cmd}, nil)
}

// NewOperation returns the operation for a message of Command.op, such as a DeleteVMOp.
func NewOperation(op proto.Message) *Operation {
	m := op.ProtoReflect()
	cmd := &logv1.Command{}
	fields := cmd.ProtoReflect().Descriptor().Fields()
	f := fields.Get(0)
	for f.Message() != m.Descriptor() {
		f = fields.Get(f.Index() + 1)
	}
	cmd.ProtoReflect().Set(f, protoreflect.ValueOfMessage(m))
	return &Operation{Verb: Explore, Name: string(f.Name()), Command: cmd}
}

// IsExplored reports whether a VM belongs to explorers or to the clients with containers or copies, whose
// operations have no sequential model.
func IsExplored(name string) bool {
	return slices.Contains(explored["vm"], name) || strings.HasPrefix(name, generatedPrefix) || strings.HasPrefix(name, "app-") ||
		strings.HasPrefix(name, copiedPrefix)
}

// fieldDrawer draws the fields of a message.
type fieldDrawer struct {
	*rand.Rand
	w  *world.World
	c  *client
	op protoreflect.Name
}

// resourceKind returns the key of explored that an operation or field refers to.
func (d fieldDrawer) resourceKind(name protoreflect.Name) string {
	if name == "set_copies" {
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
	return chance.Pick(d.Rand, explored[d.resourceKind(protoreflect.Name(strings.ToLower(kind.String())))]...)
}

// fillMessage sets the names, and each other field in half of the cases.
func (d fieldDrawer) fillMessage(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if !slices.Contains([]protoreflect.Name{"name", "spec", "key", "encrypted", "secret"}, f.Name()) && m.Descriptor().Name() != "HostKey" &&
			!strings.HasSuffix(string(d.op), "_floating_address") && d.IntN(2) == 0 {
			continue
		}
		if f.Name() == "take_over" && nameOf(m) != "web-2" { // which is the flake: other VMs would be refused
			continue
		}
		if f.Name() == "cidr6" && d.IntN(8) > 0 || m.Descriptor().Name() == "NetworkSpec" && d.IntN(2) == 0 { // most combinations are refused
			continue
		}
		if o := f.ContainingOneof(); o != nil && m.WhichOneof(o) != nil {
			continue
		}
		d.fillField(m, f)
	}
}

func (d fieldDrawer) fillField(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch {
	case f.FullName() == "blixard.v1.VMSpec.require":
		label := chance.Pick(d.Rand, [2]string{"rack", "a"}, [2]string{"rack", "b"}, [2]string{"name", chance.Pick(d.Rand, d.w.Machines...).Name})
		m.Mutable(f).Map().Set(protoreflect.ValueOfString(label[0]).MapKey(), protoreflect.ValueOfString(label[1]))
	case f.FullName() == "blixard.log.v1.ContainerConfig.health":
		m.Set(f, protoreflect.ValueOfMessage(vmspec.CommandCheck("/check").ProtoReflect()))
	case isDuration(f):
		m.Set(f, protoreflect.ValueOfMessage((&durationpb.Duration{Seconds: int64(1 + d.IntN(60))}).ProtoReflect()))
	case f.IsMap(), f.IsList():
		for range chance.Pick(d.Rand, 1, 1, 2, 3) {
			d.addElement(m, f)
		}
	case f.Message() != nil:
		switch x := m.Mutable(f).Message().Interface().(type) {
		case *blixardv1.VMSpec:
			proto.Merge(x, d.drawVMSpec(nameOf(m)))
		case *blixardv1.ImageRef:
			proto.Merge(x, File(FileName(d.IntN(max(d.c.workload.Files, 1)))))
		default:
			d.fillMessage(x.ProtoReflect())
		}
	default:
		m.Set(f, d.drawScalar(f))
	}
}

func (d fieldDrawer) addElement(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch {
	case f.IsMap():
		m.Mutable(f).Map().Set(protoreflect.ValueOfString(chance.Pick(d.Rand, "a", "b")).MapKey(), d.drawScalar(f.MapValue()))
	case f.Message() != nil:
		d.fillMessage(m.Mutable(f).List().AppendMutable().Message())
	default:
		m.Mutable(f).List().Append(d.drawScalar(f))
	}
}

// nameOf returns the name of the VM that a message is about.
func nameOf(m protoreflect.Message) string {
	if f := m.Descriptor().Fields().ByName("name"); f != nil && slices.Contains(explored["vm"], m.Get(f).String()) {
		return m.Get(f).String()
	}
	return explored["vm"][0]
}

// drawVMSpec draws a spec for a VM of that name.
func (d fieldDrawer) drawVMSpec(name string) *blixardv1.VMSpec {
	s := DrawSpec(d.Rand, name, d.w.Settings.GetLeaseMs(), d.c.workload)
	d.c.pool.LongestOwnLeaseMs = max(d.c.pool.LongestOwnLeaseMs, s.LeaseMs())
	for i, j := range d.Perm(len(explored["volume"]))[:len(s.Volumes)] {
		s.Volumes[i].Volume = explored["volume"][j]
	}
	if n := len(s.NetworkInterfaces()); n > 0 && s.NetworkInterfaces()[n-1].GetNetwork() == vmspec.DefaultNetwork && d.IntN(2) == 0 {
		d.contendForPorts(s)
	}
	if len(s.NetworkInterfaces()) > 0 && s.NetworkInterfaces()[0].GetNetwork() == NetworkName && d.IntN(2) == 0 {
		s.NetworkInterfaces()[0].Address = chance.Pick(d.Rand, vocabulary["blixard.v1.Interface.address"]...)
	}
	if n := s.GetNixos(); n != nil && name == "web-2" {
		flake := &blixardv1.Flake{Attribute: chance.Pick(d.Rand, "", "web"), From: &blixardv1.Flake_Ref{Ref: "github:me/infra"}}
		if d.c.workload.Files > 0 && d.IntN(2) == 0 {
			flake.From = &blixardv1.Flake_Packed{Packed: File(FileName(0))}
		}
		if d.IntN(2) == 0 {
			flake.StorePath = chance.Pick(d.Rand, vocabulary["store_path"]...)
			flake.Config = &blixardv1.MicrovmConfig{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR, Vcpus: s.Vcpus, MemoryBytes: s.MemoryBytes}
			d.varyField(flake.Config.ProtoReflect())
			flake.Config.HostPaths = append(flake.Config.HostPaths, flake.Config.HostVolumes...) // as an evaluation does
			s.Vcpus = 0
			s.MemoryBytes = 0
			if vmspec.ValidateVM(name, &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}) != nil {
				flake.Config = nil
			}
		}
		s.Source = &blixardv1.VMSpec_Flake{Flake: flake}
		s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED
		s.Shares = nil // a flake declares its own
	}
	if s.GetBoot() != nil && name == "web-15" {
		s = d.drawContainerSpec(s)
	}
	if s.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE {
		s.MaxRestarts = uint32(d.IntN(3))
	}
	if s.GetNixos() != nil && d.IntN(2) == 0 {
		s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
		s.MemoryBytes = 500 * blixardv1.MiB
	}
	if err := vmspec.ValidateVM(name, s); err != nil {
		panic("sim: a client draws a spec that is not valid: " + err.Field + ": " + err.Message)
	}
	for s.GetProcess() == nil && d.IntN(3) == 0 {
		s = d.addSecret(name, s)
	}
	for s.GetNixos() != nil && d.IntN(3) == 0 {
		s = d.addNixosDevice(name, s)
	}
	for changes := d.IntN(4); changes > 0; { // most are valid
		next := logv1.Clone(s)
		d.varyField(next.ProtoReflect())
		if vmspec.ValidateVM(name, next) == nil {
			s = next
			changes--
		}
	}
	return s
}

// addSecret returns a spec with a secret, if that is valid.
func (d fieldDrawer) addSecret(name string, s *blixardv1.VMSpec) *blixardv1.VMSpec {
	next := logv1.Clone(s)
	m := &blixardv1.SecretMount{}
	d.fillMessage(m.ProtoReflect())
	if s.GetImage() == nil {
		m.Variable = ""
	} else if m.Variable != "" {
		m = &blixardv1.SecretMount{Secret: m.Secret, Variable: m.Variable}
	}
	next.Secrets = append(next.Secrets, m)
	if vmspec.ValidateVM(name, next) != nil {
		return s
	}
	return next
}

// addNixosDevice returns the spec of a NixOS system with another built-in interface or share, if that is valid.
func (d fieldDrawer) addNixosDevice(name string, s *blixardv1.VMSpec) *blixardv1.VMSpec {
	next := logv1.Clone(s)
	switch d.IntN(3) {
	case 0:
		tap := &blixardv1.TapInterface{}
		d.fillMessage(tap.ProtoReflect())
		next.Interfaces = append(next.Interfaces, &blixardv1.Interface{Kind: &blixardv1.Interface_Tap{Tap: tap}})
	case 1:
		next.Interfaces = append(next.Interfaces, &blixardv1.Interface{Kind: &blixardv1.Interface_User{User: &blixardv1.UserInterface{}}})
	case 2:
		share := &blixardv1.Share{}
		d.fillMessage(share.ProtoReflect())
		next.Shares = append(next.Shares, share)
	}

	if vmspec.ValidateVM(name, next) != nil {
		return s
	}
	return next
}

// contendForPorts gives the last interface, which is routed, ports that other VMs and programs also want.
func (d fieldDrawer) contendForPorts(s *blixardv1.VMSpec) {
	for _, w := range s.NetworkInterfaces() {
		w.Ports = nil
	}
	w := s.NetworkInterfaces()[len(s.NetworkInterfaces())-1]
	w.Ports = []*blixardv1.PortForward{{
		HostPort: uint32(7999 + d.IntN(3)), GuestPort: 80, Count: uint32(d.IntN(3)), Address: chance.Pick(d.Rand, "", "", "::", "127.0.0.1"),
	}}
	if d.IntN(4) == 0 {
		w.Kind = blixardv1.OnNetwork(chance.Pick(d.Rand, explored["network"]...))
	}
}

// drawContainerSpec makes s run a container image, given by reference or already resolved.
func (d fieldDrawer) drawContainerSpec(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	c := &blixardv1.ContainerImage{Reference: chance.Pick(d.Rand, vocabulary["reference"]...), Args: []string{"serve"}, SizeBytes: 1024 * blixardv1.MiB}
	s.Source = &blixardv1.VMSpec_Image{Image: c}
	if d.IntN(2) == 0 {
		s.Health = drawCommandCheck(d.Rand)
		c.Guest = &blixardv1.GuestOptions{}
		d.fillMessage(c.Guest.ProtoReflect())
		if len(c.Guest.Tmpfs) > 1 { // a path can be mounted only once
			c.Guest.Tmpfs = slices.Clone(vocabulary["tmpfs"])
		}
	}
	if d.IntN(2) == 0 {
		c.Files = []*blixardv1.MountedFiles{{Source: File(FileName(0)), MountPoint: chance.Pick(d.Rand, "/site", "/etc/app")}}
	}
	for _, sh := range s.Shares {
		sh.User = chance.Pick(d.Rand, "", "1000")
		sh.MountPoint = "/shares/" + sh.Tag
	}
	for i := range s.Volumes {
		s.Volumes[i].MountPoint = chance.Pick(d.Rand, "", fmt.Sprint("/data/", i))
		s.Volumes[i].NoCopy = s.Volumes[i].MountPoint != "" && d.IntN(2) == 0
	}
	if d.IntN(4) > 0 {
		return s
	}
	file := File(FileName(0))
	return vmspec.WithImage(s, File(containerFile), &logv1.ContainerConfig{Entrypoint: []string{"/init"}}, &logv1.GuestKernel{Kernel: file, Initrd: file})
}

// keptFields are the fields of DrawSpec that varyField must not replace, each with the reason.
var keptFields = map[protoreflect.FullName]string{
	"blixard.v1.VMSpec.process":      "an update changes nothing about what boots",
	"blixard.v1.VMSpec.boot":         "as process",
	"blixard.v1.VMSpec.nixos":        "as process",
	"blixard.v1.VMSpec.flake":        "as process",
	"blixard.v1.VMSpec.image":        "as process",
	"blixard.v1.BootImage.program":   "as process",
	"blixard.v1.VMSpec.hypervisor":   "the hosts have one for each kind",
	"blixard.v1.VMSpec.on_host_loss": "it goes with the disks",
	"blixard.v1.VMSpec.volumes":      "as on_host_loss",
	"blixard.v1.VMSpec.shares":       "not every host has them",
	"blixard.v1.VMSpec.interfaces":   "drawImage draws their kinds",
	"blixard.v1.VMSpec.devices":      "as interfaces",
}

// varyField redraws one field of a message, or of a nested message.
func (d fieldDrawer) varyField(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	if fields.Len() == 0 {
		return
	}
	f := fields.Get(d.IntN(fields.Len()))
	if source := m.Descriptor().Oneofs().ByName("source"); source != nil && m.Has(m.WhichOneof(source)) && d.IntN(2) == 0 {
		f = m.WhichOneof(source) // the source has as many fields as all the rest
	}
	hasParts := f.Message() != nil && !f.IsMap() && !isDuration(f)
	switch {
	case hasParts && m.Has(f) && (keptFields[f.FullName()] != "" || d.IntN(2) == 0):
		if f.IsList() {
			l := m.Mutable(f).List()
			d.varyField(l.Get(d.IntN(l.Len())).Message())
		} else {
			d.varyField(m.Mutable(f).Message())
		}
	case keptFields[f.FullName()] == "":
		d.fillField(m, f)
	}
}

func (d fieldDrawer) drawScalar(f protoreflect.FieldDescriptor) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(d.IntN(2) == 0)
	case protoreflect.EnumKind:
		values := f.Enum().Values()
		return protoreflect.ValueOfEnum(values.Get(d.IntN(values.Len())).Number())
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(d.drawString(f))
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(d.drawString(f)))
	}
	n := int64(d.IntN(4))
	switch list := valuesFor(numbers, f); {
	case list != nil:
		n = chance.Pick(d.Rand, list...)
	case strings.HasSuffix(string(f.Name()), "_mib"):
		n = 64 << d.IntN(8)
	case isWholeMiB(f):
		n = 64 * blixardv1.MiB << d.IntN(8)
	case strings.HasSuffix(string(f.Name()), "_ms"):
		n = 1000 * int64(1+d.IntN(60))
	}
	switch f.Kind() {
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(int32(n))
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(uint32(n))
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(n)
	case protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(uint64(n))
	}
	panic(fmt.Sprintf("sim: explorers draw no %v, as of %s", f.Kind(), f.FullName()))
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
	n := &d.w.Newest
	name := chance.Pick(d.Rand, explored[d.resourceKind(d.op)]...)
	uid := ""
	switch d.resourceKind(d.op) {
	case "vm":
		uid = n.VMs[name].GetUid()
	case "volume":
		uid = n.Volumes[name].GetUid()
	case "snapshot":
		uid = n.Snapshots[name].GetUid()
	}
	if uid == "" {
		return "1-1"
	}
	return uid
}
