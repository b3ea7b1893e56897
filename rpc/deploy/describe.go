package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	mib       = 1 << 20
	mibPerGiB = 1024
	// maxShownValues limits the length of the old and the new value of a field together. Longer ones are left out.
	maxShownValues = 60
)

// Describe returns a plan for people. The items have no value of a secret or a variable.
func Describe(p *rollout.Plan) *blixardv1.DeployPlan {
	out := &blixardv1.DeployPlan{
		Project:  p.Project.Name,
		Changes:  p.HasChanges(),
		Notes:    slices.Clone(p.Notes),
		Warnings: p.Warnings,
	}
	for _, g := range describedGroups(p) {
		item := describeService(p, g)
		if blocked := Blocked(g); blocked != nil {
			const noHost = "no host can run it: " // only some reasons begin with this
			item.Effect = noHost + strings.TrimPrefix(blocked.Outcome.NoHostReason, noHost)
			if blocked.Outcome.NoHostReason == "" {
				item.Effect = "refused: " + blocked.Outcome.Refusal.GetMessage()
			}
		}
		for _, c := range g.VMs {
			item.Ties = append(item.Ties, c.Ties...)
		}
		item.Digest = digestOfService(p, g)
		out.Items = append(out.Items, item)
		out.Notes = append(out.Notes, serviceNotes(g)...)
	}

	for _, req := range slices.Concat(p.Setup, p.Cleanup) {
		item := describeResource(req)
		item.Digest = digestOf(item)
		out.Items = append(out.Items, item)
	}
	return out
}

func serviceNotes(g *rollout.Group) (notes []string) {
	recreates := slices.ContainsFunc(g.VMs, (*rollout.Change).Recreates) && !g.IsPod()
	if recreates || findMoved(g) != nil {
		notes = append(notes, g.Name+" gets a new writable layer: only the files in its volumes stay.")
	}
	if g.TakeOver != nil && slices.ContainsFunc(g.VMs, (*rollout.Change).Creates) {
		notes = append(notes, DescribeBlock(g.TakeOver))
	}
	for _, c := range g.VMs {
		if c.Creates() && g.Pod == nil && !strings.HasPrefix(c.Name, g.Name) {
			return append(notes, fmt.Sprintf("A VM of %s is named %s, because the short name is taken.", g.Name, c.Name))
		}
	}
	return notes
}

// DescribeBlock returns what a take-over does to the old service, and what its user must do.
func DescribeBlock(takeOver *blixardv1.TakeOver) string {
	service := bootspec.OriginalService(takeOver.Directory)
	return fmt.Sprintf("The take-over blocks %s on %s, even with autostart, until '%s'. If it still runs, stop it there with '%s'.",
		service, takeOver.Node, advice.Command{"blixard", "node", "unblock", takeOver.Node, service}, advice.Command{"systemctl", "stop", service})
}

// statesOfVerbs has the state of an item by the first word in the name of its request.
var statesOfVerbs = map[string]vocab.ItemState{
	"Create": vocab.ItemNew,
	"Update": vocab.ItemChanged,
	"Delete": vocab.ItemRemoved,
}

// describeResource takes the kind and the state from the name of a request, such as CreateVolumeRequest.
func describeResource(req proto.Message) *blixardv1.DeployItem {
	item := &blixardv1.DeployItem{Name: req.(interface{ GetName() string }).GetName()}
	action := strings.TrimSuffix(string(proto.MessageName(req).Name()), "Request")
	for verb, state := range statesOfVerbs {
		if kind, ok := strings.CutPrefix(action, verb); ok {
			item.Kind = strings.ToLower(kind)
			item.State = string(state)
		}
	}

	volume, isVolume := req.(interface{ GetSpec() *blixardv1.VolumeSpec })
	if isVolume && volume.GetSpec().GetSizeBytes() > 0 {
		item.Differences = []string{"up to " + describeSize(volume.GetSpec().SizeBytes)}
	} else if vocab.StateOf(item) == vocab.ItemRemoved {
		item.Effect = "delete"
	}

	if update, isUpdate := req.(*blixardv1.UpdateVolumeRequest); isUpdate {
		item.Differences = append(item.Differences, diffVolume(update)...)
	}

	created, _ := req.(*blixardv1.CreateVolumeRequest)
	if directory := created.GetAnnotations()[rollout.DirectoryAnnotation]; directory != "" {
		item.Effect = "for the directory " + directory
	}
	return item
}

// diffVolume returns what an update sets in a volume, except its size.
func diffVolume(update *blixardv1.UpdateVolumeRequest) (list []string) {
	if count := update.Spec.GetCopies(); count > 0 {
		list = append(list, fmt.Sprint(count, " copies"))
	}
	if slices.Contains(update.UpdateMask, "spec.backup") {
		list = append(list, "backup "+cmp.Or(update.Spec.GetBackup(), "default"))
	}
	if len(update.Labels) > 0 {
		list = append(list, "labels")
	}
	return list
}

func describeSize(bytes uint64) string {
	sizeMiB := bytes / mib
	if sizeMiB%mibPerGiB == 0 {
		return fmt.Sprint(sizeMiB/mibPerGiB, " GiB")
	}
	return fmt.Sprint(sizeMiB, " MiB")
}

// tally is the VMs of a service by what happens to them. Temporary replicas are left out.
type tally struct{ created, deleted, restarted, changed, moved, waiting, kept []*rollout.Change }

func tallyOf(g *rollout.Group) (t tally) {
	for _, c := range g.VMs {
		switch {
		case c.Creates() && c.Deletes():
			continue
		case c.Creates():
			t.created = append(t.created, c)
		case c.Deletes():
			t.deleted = append(t.deleted, c)
		default:
			t.kept = append(t.kept, c)
		}

		if c.Restarts() {
			t.restarted = append(t.restarted, c)
		}
		if c.Restarts() || c.Updates() || c.Amends() {
			t.changed = append(t.changed, c)
		}
		if c.Move != nil {
			t.moved = append(t.moved, c)
		}
		if c.Down || c.Pending {
			t.waiting = append(t.waiting, c)
		}
	}
	return t
}

func describeService(p *rollout.Plan, g *rollout.Group) *blixardv1.DeployItem {
	item := &blixardv1.DeployItem{Kind: string(vocab.KindService), Name: g.Name, State: string(vocab.ItemUnchanged)}
	if g.IsPod() {
		item.Kind = string(vocab.KindPod)
	}
	vms := tallyOf(g)

	switch {
	case g.Skipped:
		item.State = string(vocab.ItemSkipped)
		if len(vms.restarted) > 0 {
			item.Effect = describeRestarts(g, vms)
		}
	case g.Removed && len(vms.deleted) == 0:
		item.State = string(vocab.ItemRemoved)
		item.Effect = "kept; --prune deletes it"
	case g.Removed:
		item.State = string(vocab.ItemRemoved)
		item.Effect = "delete" + describeDisks(p, vms.deleted[0])
	case findMoved(g) != nil:
		item.State = string(vocab.ItemChanged)
		item.Differences = slices.Compact(describeMoved(findMoved(g)))
		_, item.Effect = describeNew(g, vms.created)
	case len(vms.created) > 0 && len(vms.kept) == 0:
		item.State = string(vocab.ItemNew)
		item.Differences, item.Effect = describeNew(g, vms.created)
	case len(vms.changed)+len(vms.created)+len(vms.deleted)+len(vms.moved) > 0:
		item.State = string(vocab.ItemChanged)
		item.Differences, item.Effect = describeChanged(p, g, vms)
		if len(item.Differences) == 0 { // only its pod changes
			item.State = string(vocab.ItemUnchanged)
		}
	case len(vms.waiting) > 0:
		item.State = string(vocab.ItemNotChecked)
		item.Effect = "wait for it"
		if vms.waiting[0].Down {
			item.Differences = []string{vms.waiting[0].Before.Status.GetReason()}
			item.State = string(vocab.ItemNotUp)
		}
	default:
		item.Differences = describeUnchanged(g)
	}
	return item
}

// describeUnchanged returns what is unusual about the VMs of a service that the deploy does not change.
func describeUnchanged(g *rollout.Group) (remarks []string) {
	for _, c := range g.VMs {
		if units := c.Before.Status.GetBoot().GetFailedUnits(); len(units) > 0 {
			remarks = append(remarks, "failed units: "+strings.Join(units, ", "))
		} else if c.Before.DesiredState == blixardv1.DesiredState_DESIRED_STATE_STOPPED {
			remarks = append(remarks, c.Name+" stays stopped")
		}
	}
	return remarks
}

func describeDisks(p *rollout.Plan, c *rollout.Change) string {
	switch {
	case rollout.RunsImages(c.Spec):
		return ""
	case p.Options.DeleteData:
		return ", with its disks"
	}
	return "; its disks are orphaned"
}

// describePlace returns where the new replicas of a service start, with its preposition.
func describePlace(g *rollout.Group, vms []*rollout.Change) string {
	if g.Pod != nil {
		return "in " + vms[0].VM().Name
	}
	return "on " + hosts(vms)
}

func hosts(vms []*rollout.Change) string {
	var names []string
	for _, c := range vms {
		names = append(names, cmp.Or(c.Outcome.GetNode(), "a suitable host"))
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}

func describeCPUsAndMemory(written *blixardv1.VMSpec) string {
	spec := vmspec.WithDefaultSize(written)
	if bootspec.GrowthMiB(spec) > 0 {
		return fmt.Sprintf("%d vCPU, %d to %d MiB RAM", spec.Vcpus, bootspec.ReservedMiB(spec), spec.MemoryMiB())
	}
	return fmt.Sprintf("%d vCPU, %d MiB RAM", spec.Vcpus, spec.MemoryMiB())
}

func describeNew(g *rollout.Group, vms []*rollout.Change) (differences []string, effect string) {
	spec := vms[0].Spec
	size := describeCPUsAndMemory(spec)
	if spec.Copies > 1 && !vms[0].Outcome.GetBlockedByCopies() {
		size += fmt.Sprintf(", data on %d hosts", spec.Copies)
	}

	effect = "start " + describePlace(g, vms)
	if len(vms) > 1 {
		effect = fmt.Sprintf("%d replicas %s", len(vms), describePlace(g, vms))
		size = "each " + size
	}
	if g.TakeOver != nil {
		effect += " with the files of " + g.TakeOver.Directory
	}

	if g.IsOneOff() {
		effect = "for the command, " + describePlace(g, vms)
	}
	if g.Pod != nil {
		return []string{spec.GetImage().GetReference()}, effect
	}
	if image := spec.GetImage(); image != nil {
		return []string{image.Reference}, effect + ", " + size
	}
	return []string{size}, effect
}

func describeChanged(p *rollout.Plan, g *rollout.Group, t tally) (differences []string, effect string) {
	var effects []string
	if len(t.changed) > 0 {
		differences = diffVMs(g, t.changed)
		effects = append(effects, describeRestartsOrSwitches(g, t))
	}

	before := len(t.kept) + len(t.deleted)
	after := len(t.kept) + len(t.created)
	if len(t.created) > 0 || len(t.deleted) > 0 {
		differences = append(differences, fmt.Sprintf("replicas %d → %d", before, after))
	}
	if len(t.created) > 0 {
		effects = append(effects, fmt.Sprintf("start %d %s", len(t.created), describePlace(g, t.created)))
	}
	if len(t.deleted) > 0 {
		effects = append(effects, fmt.Sprint("delete ", len(t.deleted), describeDisks(p, t.deleted[0])))
	}
	if len(t.moved) > 0 {
		moves := describeMoves(t.moved)
		if len(t.restarted) > 0 {
			moves = "then " + moves
		}
		differences = append(differences, diffHosts(t.moved)...)
		effects = append(effects, moves)
	}

	hasTemporary := len(g.VMs) > len(t.kept)+len(t.created)+len(t.deleted)
	if hasTemporary {
		effects = append(effects, "a temporary replica starts first")
	}
	return differences, strings.Join(effects, "; ")
}

func diffHosts(moved []*rollout.Change) (list []string) {
	for _, c := range moved {
		list = append(list, "host "+arrow(c.Before.GetStatus().GetNode(), c.Move.Node))
	}
	return list
}

func describeMoves(vms []*rollout.Change) string {
	var moves []string
	for _, c := range vms {
		if c.Move.Offline {
			moves = append(moves, c.Name+" to "+c.Move.Node+" with a restart")
		} else {
			moves = append(moves, c.Name+" live to "+c.Move.Node)
		}
	}
	return "move " + strings.Join(moves, ", ")
}

// describeRestartsOrSwitches adds to describeRestarts whether NixOS guests switch, or why they don't.
func describeRestartsOrSwitches(g *rollout.Group, t tally) string {
	var rebooted []string
	why := ""
	for _, c := range t.restarted {
		if c.Action != rollout.Switch {
			rebooted = append(rebooted, c.Name)
		}
		if c.WhyReboot != "" {
			why = ", because " + c.WhyReboot
		}
	}

	turns := describeRestarts(g, t)
	switch {
	case len(rebooted) == len(t.restarted) && why == "":
		return turns
	case len(rebooted) == len(t.restarted):
		return withVerb("restart", turns) + why
	case len(rebooted) > 0:
		return withVerb("switch", turns) + ", but restart " + strings.Join(rebooted, ", ") + why
	}
	return withVerb("switch", turns)
}

// withVerb returns a result of describeRestarts that begins with verb.
func withVerb(verb, turns string) string {
	if rest, hasVerb := strings.CutPrefix(turns, "restart"); hasVerb {
		return verb + rest
	}
	return verb + " " + turns
}

// describeRestarts returns how the changed VMs of a service restart.
func describeRestarts(g *rollout.Group, t tally) string {
	switch count := len(t.restarted); {
	case count == 0:
		return "no restart"
	case g.Pod != nil && t.restarted[0].VM().Restarts():
		return "restart with its pod"
	case count == 1 && len(t.kept) > 1:
		return "restart " + t.restarted[0].Name
	case count == 1 || g.Pod != nil:
		return "restart"
	case g.Update.Parallelism > 1:
		return fmt.Sprintf("%d replicas, %d at a time", count, min(uint32(count), g.Update.Parallelism))
	default:
		return fmt.Sprintf("%d replicas, one at a time", count)
	}
}

func arrow(from, to string) string { return cmp.Or(from, "none") + " → " + cmp.Or(to, "none") }

// diffVMs returns each difference of some replicas once. Replicas differ from each other after a rollback or an update of one.
func diffVMs(g *rollout.Group, vms []*rollout.Change) (list []string) {
	for _, c := range vms {
		for _, difference := range diffVM(g, c) {
			if !slices.Contains(list, difference) {
				list = append(list, difference)
			}
		}
	}
	return list
}

// diffVM returns the differences between what a VM runs and its new spec.
func diffVM(g *rollout.Group, c *rollout.Change) (list []string) {
	old := c.Before.Spec
	onlyRestarts := c.Restarts() && !c.Updates()
	if onlyRestarts && c.Running != nil {
		old = c.Running.Spec
	}

	if g.IsPod() && !proto.Equal(old, c.Spec) {
		return slices.Compact(diffPod(old, c.Spec))
	}

	oldImage := old.GetImage().GetReference()
	newImage := c.Spec.GetImage().GetReference()
	if oldImage != newImage {
		list = append(list, arrow(oldImage, newImage))
	} else if c.Diff == rollout.NewImage {
		list = append(list, "another image for "+cmp.Or(newImage, "a container"))
	}
	list = append(list, diffFields(withDefaultsShown(old, c), c.Spec)...)
	packages := diffPackages(g, c)
	list = append(list, packages...)
	if len(packages) == 0 && hasOtherSystem(old.GetFlake(), c.Spec.GetFlake()) {
		list = append(list, "configuration")
	}
	if c.Retag {
		list = append(list, "labels")
	}

	switch {
	case len(list) > 0:
		return slices.Compact(list)
	case (c.Down || c.HasFailed()) && !c.Updates():
		return []string{"has failed"}
	case c.Recreates():
		return []string{"recreated"}
	case c.HasEnded() && !c.Updates():
		return []string{"has ended"}
	case g.Pod != nil && !c.Updates():
		return nil
	}
	return []string{"configuration"}
}

// hasOtherSystem reports whether the runners of two flakes differ, although no field of their specs explains that.
func hasOtherSystem(old, next *blixardv1.Flake) bool {
	if old.GetStorePath() == next.GetStorePath() {
		return false
	}

	// The activation changes with each system, and a plan doesn't show it.
	shown := func(flake *blixardv1.Flake) *blixardv1.MicrovmConfig {
		config := proto.CloneOf(cmp.Or(flake.GetConfig(), &blixardv1.MicrovmConfig{}))
		config.Activation = nil
		return config
	}
	return proto.Equal(shown(old), shown(next))
}

// withDefaultsShown returns old with the defaults that the new spec of a VM replaces, so that a plan shows "copies 1 → 2"
// instead of "copies none → 2".
func withDefaultsShown(old *blixardv1.VMSpec, c *rollout.Change) *blixardv1.VMSpec {
	shown := proto.CloneOf(old)

	copyCount := max(c.Before.GetEffectiveSpec().GetCopies(), 1)
	if old.Copies == 0 && c.Spec.Copies > copyCount {
		shown.Copies = copyCount
	}

	// Without copies, a VM with disks waits by default.
	isReplaced := c.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	if old.OnHostLoss == 0 && isReplaced && copyCount == 1 {
		shown.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return shown
}

// diffFields returns the fields in which two specs differ, except the image and the source of a flake.
func diffFields(old, next *blixardv1.VMSpec) (list []string) {
	oldValues := specfile.Flatten(old)
	newValues := specfile.Flatten(next)
	// A plan often ends up in the log of a CI job, so it shows only the values that a viewer may read.
	oldPublic := specfile.Flatten(resource.Reduce(old))
	newPublic := specfile.Flatten(resource.Reduce(next))
	both := maps.Clone(oldValues)
	maps.Copy(both, newValues)

	for _, field := range slices.Sorted(maps.Keys(both)) {
		from := oldValues[field]
		to := newValues[field]
		name := strings.TrimPrefix(field, "flake.config.")
		name = strings.TrimPrefix(name, "image.")
		isSource := strings.HasPrefix(name, "flake.") || strings.HasPrefix(name, "activation.") || name == "reference"
		if from == to || isSource || name == "recreations" {
			continue
		}

		isPublic := oldPublic[field] == from && newPublic[field] == to
		switch {
		case strings.HasPrefix(name, "files["):
			list = append(list, "files")
		case strings.HasPrefix(name, "start_after["):
			list = append(list, "depends_on")
		case !isPublic || len(from)+len(to) > maxShownValues:
			list = append(list, name)
		default:
			list = append(list, name+" "+arrow(from, to))
		}
	}
	return list
}

// diffPackages returns the packages whose versions the new system of a flake is expected to change.
func diffPackages(g *rollout.Group, c *rollout.Change) (list []string) {
	runningSystem := c.Running.GetSpec().GetFlake().GetStorePath()
	if g.Spec == nil || runningSystem == c.Spec.GetFlake().GetStorePath() {
		return nil
	}

	running := c.Running.GetPackages()
	predicted := nixflake.PredictPackages(running, g.BuildInputs)
	for _, change := range nixflake.DiffPackages(running, predicted) {
		from := strings.Join(change.From, " ")
		to := strings.Join(change.To, " ")
		list = append(list, change.Name+" "+arrow(from, to))
	}
	return list
}
