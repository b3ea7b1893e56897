package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Describe returns a plan for people. The items have no value of a secret or a variable.
func Describe(p *rollout.Plan) *blixardv1.DeployPlan {
	out := &blixardv1.DeployPlan{Project: p.Project.Name, Changes: p.HasChanges(), Notes: slices.Clone(p.Notes), Warnings: p.Warnings}
	for _, g := range p.Groups {
		item := describeService(p, g)
		if c := Blocked(g); c != nil {
			item.Effect = cmp.Or(c.Outcome.NoHostReason, "refused: "+c.Outcome.Refusal.GetMessage())
		}
		out.Items = append(out.Items, item)
		if slices.ContainsFunc(g.VMs, func(c *rollout.Change) bool { return c.NewImage }) {
			out.Notes = append(out.Notes, g.Name+" gets a new writable layer with its image: only the files in its volumes stay.")
		}
		if i := slices.IndexFunc(g.VMs, func(c *rollout.Change) bool { return c.Create && !strings.HasPrefix(c.Name, g.Name) }); i >= 0 {
			out.Notes = append(out.Notes, fmt.Sprintf("A VM of %s is named %s, because the short name is taken.", g.Name, g.VMs[i].Name))
		}
	}
	for _, req := range slices.Concat(p.Setup, p.Cleanup) {
		out.Items = append(out.Items, describeResource(req))
	}
	return out
}

// describeResource takes the kind and the state from the name of a request, such as CreateVolumeRequest.
func describeResource(req proto.Message) *blixardv1.DeployItem {
	item := &blixardv1.DeployItem{Name: req.(interface{ GetName() string }).GetName()}
	for verb, state := range map[string]vocab.ItemState{"Create": vocab.ItemNew, "Update": vocab.ItemChanged, "Delete": vocab.ItemRemoved} {
		if kind, ok := strings.CutPrefix(string(proto.MessageName(req).Name()), verb); ok {
			item.Kind = strings.ToLower(strings.TrimSuffix(kind, "Request"))
			item.State = string(state)
		}
	}
	if v, ok := req.(interface{ GetSpec() *blixardv1.VolumeSpec }); ok && v.GetSpec().GetSizeBytes() > 0 {
		mib := v.GetSpec().SizeBytes >> 20
		item.Differences = []string{fmt.Sprint(mib, " MiB")}
		if mib%1024 == 0 {
			item.Differences[0] = fmt.Sprint(mib/1024, " GiB")
		}
	} else if vocab.StateOf(item) == vocab.ItemRemoved {
		item.Effect = "delete"
	}
	return item
}

// tally is the VMs of a service by what happens to them. Temporary replicas are left out.
type tally struct{ created, deleted, restarted, changed, waiting, kept []*rollout.Change }

func tallyOf(g *rollout.Group) (t tally) {
	for _, c := range g.VMs {
		add := func(list *[]*rollout.Change, is bool) {
			if is && !(c.Create && c.Delete) {
				*list = append(*list, c)
			}
		}
		add(&t.created, c.Create)
		add(&t.deleted, c.Delete)
		add(&t.restarted, c.Restart)
		add(&t.changed, c.Restart || c.Update || c.Retag)
		add(&t.waiting, c.Down || c.Pending)
		add(&t.kept, !c.Create && !c.Delete)
	}
	return t
}

func describeService(p *rollout.Plan, g *rollout.Group) *blixardv1.DeployItem {
	item := &blixardv1.DeployItem{Kind: string(vocab.KindService), Name: g.Name, State: string(vocab.ItemUnchanged)}
	t := tallyOf(g)
	switch {
	case g.Skipped:
		item.State = string(vocab.ItemSkipped)
	case g.Removed && len(t.deleted) == 0:
		item.State = string(vocab.ItemRemoved)
		item.Effect = "kept; --prune deletes it"
	case g.Removed:
		item.Effect = "delete" + describeDisks(p, t.deleted[0])
		item.State = string(vocab.ItemRemoved)
	case len(t.created) > 0 && len(t.kept) == 0:
		item.State = string(vocab.ItemNew)
		item.Differences, item.Effect = describeNew(g, t.created)
	case len(t.changed)+len(t.created)+len(t.deleted) > 0:
		item.State = string(vocab.ItemChanged)
		item.Differences, item.Effect = describeChanged(p, g, t)
	case len(t.waiting) > 0:
		item.State = string(vocab.ItemNotChecked)
		item.Effect = "wait for it"
		if t.waiting[0].Down {
			item.Differences = []string{t.waiting[0].Before.Status.GetReason()}
			item.State = string(vocab.ItemNotUp)
		}
	default:
		for _, c := range g.VMs {
			if units := c.Before.Status.GetBoot().GetFailedUnits(); len(units) > 0 {
				item.Differences = append(item.Differences, "failed units: "+strings.Join(units, ", "))
			} else if c.Before.DesiredState == blixardv1.DesiredState_DESIRED_STATE_STOPPED {
				item.Differences = append(item.Differences, c.Name+" stays stopped")
			}
		}
	}
	return item
}

func describeDisks(p *rollout.Plan, c *rollout.Change) string {
	switch {
	case c.Spec.GetImage() != nil:
		return ""
	case p.Options.DeleteData:
		return ", with its disks"
	}
	return "; its disks are orphaned"
}

func hosts(vms []*rollout.Change) string {
	var names []string
	for _, c := range vms {
		names = append(names, cmp.Or(c.Outcome.GetNode(), "a suitable host"))
	}
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), ", ")
}

func describeNew(g *rollout.Group, vms []*rollout.Change) (differences []string, effect string) {
	spec := vms[0].Spec
	config := vms[0].Spec.GetFlake().GetConfig()
	size := fmt.Sprintf("%d vCPU, %d MiB", cmp.Or(config.GetVcpus(), spec.Vcpus, 1), cmp.Or(config.GetMemoryBytes(), spec.MemoryBytes, 512<<20)>>20)
	if spec.Copies > 1 {
		size += fmt.Sprintf(", %d copies", spec.Copies)
	}
	if effect = hosts(vms); len(vms) > 1 {
		effect = fmt.Sprintf("%d replicas on %s", len(vms), effect)
	} else if spec.GetImage() == nil {
		effect = "start on " + effect
	}
	if g.TakeOver != nil {
		effect += " with the files of " + g.TakeOver.Directory
	}
	if image := spec.GetImage(); image != nil {
		return []string{image.Reference}, effect + ", " + size
	}
	return []string{size}, effect
}

func describeChanged(p *rollout.Plan, g *rollout.Group, t tally) (differences []string, effect string) {
	var effects []string
	if len(t.changed) > 0 {
		differences = diffVM(g, t.changed[0])
	}
	switch n := len(t.restarted); {
	case n > 1 && g.Update.Parallelism > 1:
		effects = append(effects, fmt.Sprintf("%d replicas, %d at a time", n, min(uint32(n), g.Update.Parallelism)))
	case n > 1:
		effects = append(effects, fmt.Sprintf("%d replicas, one at a time", n))
	case n == 1 && len(t.kept) > 1:
		effects = append(effects, "restart "+t.restarted[0].Name)
	case n == 1:
		effects = append(effects, "restart")
	case len(t.changed) > 0:
		effects = append(effects, "no restart")
	}
	if len(t.created)+len(t.deleted) > 0 {
		differences = append(differences, fmt.Sprintf("replicas %d → %d", len(t.kept)+len(t.deleted), len(t.kept)+len(t.created)))
	}
	if len(t.created) > 0 {
		effects = append(effects, fmt.Sprintf("start %d on %s", len(t.created), hosts(t.created)))
	}
	if len(t.deleted) > 0 {
		effects = append(effects, fmt.Sprint("delete ", len(t.deleted), describeDisks(p, t.deleted[0])))
	}
	if len(g.VMs) > len(t.kept)+len(t.created)+len(t.deleted) {
		effects = append(effects, "a temporary replica starts first")
	}
	return differences, strings.Join(effects, "; ")
}

func arrow(from, to string) string { return cmp.Or(from, "none") + " → " + cmp.Or(to, "none") }

// diffVM returns the differences between what a VM runs and its new spec.
func diffVM(g *rollout.Group, c *rollout.Change) (list []string) {
	old := c.Before.Spec
	if !c.Update && c.Restart && c.Running != nil {
		old = c.Running.Spec
	}
	from := old.GetImage().GetReference()
	to := c.Spec.GetImage().GetReference()
	if from != to {
		list = append(list, arrow(from, to))
	} else if c.NewImage {
		list = append(list, "another image for "+to)
	}
	a := specfile.Flatten(old)
	b := specfile.Flatten(c.Spec)
	both := maps.Clone(a)
	maps.Copy(both, b)
	for _, field := range slices.Sorted(maps.Keys(both)) {
		switch name := strings.TrimPrefix(strings.TrimPrefix(field, "flake.config."), "image."); {
		case a[field] == b[field] || strings.HasPrefix(name, "flake.") || name == "reference":
		case strings.HasPrefix(name, "files["):
			list = append(list, "files")
		case strings.Contains(field, ".env.") || len(a[field])+len(b[field]) > 60:
			list = append(list, name)
		default:
			list = append(list, name+" "+arrow(a[field], b[field]))
		}
	}
	if packages := c.Running.GetPackages(); g.Spec != nil && c.Running.GetSpec().GetFlake().GetStorePath() != c.Spec.GetFlake().GetStorePath() {
		for _, d := range nixflake.DiffPackages(packages, nixflake.PredictPackages(packages, g.BuildInputs)) {
			list = append(list, d.Name+" "+arrow(strings.Join(d.From, " "), strings.Join(d.To, " ")))
		}
	}
	switch {
	case c.Retag:
		list = append(list, "labels")
	case len(list) > 0:
	case c.Down && !c.Update:
		list = []string{"has failed"}
	default:
		list = []string{"configuration"}
	}
	return slices.Compact(list)
}
