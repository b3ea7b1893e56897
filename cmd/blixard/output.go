package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// table is the human-readable output of a command. The wide columns appear only with -o wide.
type table struct {
	head, wide []string
	rows       [][]string // head's cells, then wide's
	notes      []string   // lines below
	names      []string   // for -o name
}

// printResult prints a message in the format of -o.
func (t *terminal) printResult(g *Globals, m proto.Message, tab func() table) error {
	switch g.Output {
	case "json", "yaml":
		b, err := marshalOutput(g.Output, m)
		if err != nil {
			return err
		}
		_, err = t.out.Write(b)
		return err
	case "name":
		for _, n := range tab().names {
			fmt.Fprintln(t.out, n)
		}
		return nil
	}
	return tab().printTo(t.out, g.Output == "wide")
}

// marshalOutput returns the same bytes for the same message, which protojson alone does not.
// JSON has every field, empty or not, so that scripts find it. YAML is for people, and
// has only the fields that are set. docs/output.schema.json describes the JSON.
func marshalOutput(format string, m proto.Message) ([]byte, error) {
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: format == "json"}.Marshal(m)
	if err != nil {
		return nil, err
	}
	if format == "yaml" {
		// JSON is YAML: parsing it as such keeps the order of the fields.
		var n yaml.Node
		if err := yaml.Unmarshal(b, &n); err != nil {
			return nil, err
		}
		useBlockStyle(&n)
		var out bytes.Buffer
		e := yaml.NewEncoder(&out)
		e.SetIndent(2)
		if err := e.Encode(&n); err != nil {
			return nil, err
		}
		return out.Bytes(), nil
	}
	var whole, out bytes.Buffer
	if err := withNulls(&whole, m.ProtoReflect().Descriptor(), b); err != nil {
		return nil, err
	}
	if err := json.Indent(&out, whole.Bytes(), "", "  "); err != nil {
		return nil, err
	}
	out.WriteByte('\n')
	return out.Bytes(), nil
}

// withNulls writes a message in JSON, with null for each optional number or string that is
// not set: protojson leaves these out.
func withNulls(out *bytes.Buffer, d protoreflect.MessageDescriptor, text json.RawMessage) error {
	var fields map[string]json.RawMessage
	if string(text) == "null" || json.Unmarshal(text, &fields) != nil { // not an object: a timestamp, for example
		_, err := out.Write(text)
		return err
	}
	separator := "{"
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		value, set := fields[string(f.Name())]
		switch {
		case set:
		case f.HasOptionalKeyword():
			value = json.RawMessage("null")
		default:
			continue
		}
		fmt.Fprintf(out, "%s%q:", separator, f.Name())
		separator = ","
		if err := fieldWithNulls(out, f, value); err != nil {
			return err
		}
	}
	if separator == "{" {
		out.WriteString(separator)
	}
	return out.WriteByte('}')
}

func fieldWithNulls(out *bytes.Buffer, f protoreflect.FieldDescriptor, value json.RawMessage) error {
	switch {
	case f.IsMap() && f.MapValue().Message() != nil:
		var values map[string]json.RawMessage
		if err := json.Unmarshal(value, &values); err != nil {
			return err
		}
		out.WriteByte('{')
		for i, k := range slices.Sorted(maps.Keys(values)) {
			key, _ := json.Marshal(k) // cannot fail for a string
			fmt.Fprintf(out, "%s%s:", map[bool]string{true: ","}[i > 0], key)
			if err := withNulls(out, f.MapValue().Message(), values[k]); err != nil {
				return err
			}
		}
		return out.WriteByte('}')
	case f.Message() == nil || f.IsMap():
		_, err := out.Write(value)
		return err
	case f.IsList():
		var values []json.RawMessage
		if err := json.Unmarshal(value, &values); err != nil {
			return err
		}
		out.WriteByte('[')
		for i, v := range values {
			if i > 0 {
				out.WriteByte(',')
			}
			if err := withNulls(out, f.Message(), v); err != nil {
				return err
			}
		}
		return out.WriteByte(']')
	}
	return withNulls(out, f.Message(), value)
}

// useBlockStyle converts parsed JSON to YAML's block style, without needless quotes.
func useBlockStyle(n *yaml.Node) {
	n.Style = 0
	if n.Kind == yaml.ScalarNode && n.Tag == "!!str" {
		n.Style = yaml.DoubleQuotedStyle
		if v := (yaml.Node{Kind: yaml.ScalarNode, Value: n.Value}); v.ShortTag() == "!!str" && !strings.ContainsAny(n.Value, "\n\t\"\\") {
			n.Style = 0
		}
	}
	for _, c := range n.Content {
		useBlockStyle(c)
	}
}

func (t table) printTo(w io.Writer, wide bool) error {
	tw := tabwriter.NewWriter(w, 2, 8, 3, ' ', 0)
	line := func(cells []string) {
		for i, c := range cells {
			if c = oneLine(c); c == "" {
				c = "-"
			}
			if i > 0 {
				fmt.Fprint(tw, "\t")
			}
			fmt.Fprint(tw, c)
		}
		fmt.Fprintln(tw)
	}
	if wide {
		line(slices.Concat(t.head, t.wide))
	} else {
		line(t.head)
	}
	for _, r := range t.rows {
		if !wide {
			r = r[:len(t.head)]
		}
		line(r)
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	for _, n := range t.notes {
		if _, err := fmt.Fprintln(w, oneLine(n)); err != nil {
			return err
		}
	}
	return nil
}

// oneLine replaces newlines and other control characters with spaces, so that untrusted text cannot
// control the terminal.
func oneLine(s string) string { return strings.ReplaceAll(stripControls(s), "\n", " ") }

// stripControls is like oneLine, but keeps newlines.
func stripControls(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' && r != '\n' || r == 0x7f || r >= 0x80 && r < 0xa0 {
			return ' '
		}
		return r
	}, s)
}

func vmTable(vms []*blixardv1.VM, now time.Time) table {
	t := table{
		head: []string{"NAME", "NODE", "PHASE", "HEALTH", "HYPERVISOR", "VCPUS", "MEMORY", "AGE"},
		wide: []string{"UID", "ATTEMPT", "LABELS", "REASON", "MESSAGE"},
	}
	for _, v := range vms {
		t.names = append(t.names, v.GetName())
		t.rows = append(t.rows, []string{
			v.GetName(), v.GetStatus().GetNode(), phaseText(v), healthText(v), hypervisorText(v),
			fmt.Sprint(v.GetEffectiveSpec().GetVcpus()), sizeText(v.GetEffectiveSpec().GetMemoryBytes()), ageText(v.GetCreateTime(), now),
			v.GetUid(), fmt.Sprint(v.GetStatus().GetStartCount()), labelText(v.GetLabels()),
			v.GetStatus().GetReason(), firstLine(v.GetStatus().GetMessage()),
		})
	}
	return t
}

// statusNotes returns lines with the details of a VM's status, beyond its phase.
func statusNotes(v *blixardv1.VM) []string {
	st := v.GetStatus()
	if shouldPause(v) && st.GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED {
		return []string{"Paused by its user (blixard vm resume " + v.GetName() + ")"}
	}
	var notes []string
	if m := v.GetStatus().GetMigration(); m.GetState() != 0 && m.GetState() != blixardv1.MigrationState_MIGRATION_STATE_DONE {
		notes = append(notes, migrationText(m))
	}
	if st.GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY {
		notes = append(notes, "Unhealthy: "+firstLine(st.GetHealthMessage()))
	}
	if isCrashLooping(v) {
		notes = append(notes, fmt.Sprintf("CrashLoop: the VM has failed %d times in a row, the last time %s; the delay before each restart grows (blixard vm logs %s)",
			st.GetFailureCount(), lastEnd(st), v.GetName()))
	}
	if f := st.GetLastFailure(); f != nil && st.GetStartCount() > f.GetStart() {
		notes = append(notes, fmt.Sprintf("Restarted %s ago, after attempt %d: %s: %s",
			ageText(f.GetTime(), time.Now()), f.GetStart(), f.GetReason(), firstLine(f.GetMessage())))
	}
	if st.GetMessage() == "" {
		return notes
	}
	note := st.GetReason() + ": " + firstLine(st.GetMessage())
	if st.GetReason() == "BuildFailed" && usesNix(v) {
		note += " (blixard vm logs --build " + v.GetName() + ")"
	}
	return append(notes, note)
}

// lastEnd returns how a VM ended last. A VM that did not start has no exit code.
func lastEnd(st *blixardv1.VMStatus) string {
	reason, code := st.GetLastFailure().GetReason(), st.GetLastFailure().GetExitCode()
	if st.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED {
		reason, code = st.GetReason(), st.GetExitCode()
	}
	if code == 0 && reason != "" {
		return "by " + reason
	}
	return fmt.Sprintf("with exit code %d", code)
}

// shouldRun reports whether a VM was neither stopped nor deleted.
func shouldRun(v *blixardv1.VM) bool {
	return v.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_RUNNING || shouldPause(v)
}

func shouldPause(v *blixardv1.VM) bool {
	return v.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_PAUSED
}

// warmNotes returns whether a running VM with warm starts has used its saved boot, as a note.
func warmNotes(v *blixardv1.VM) []string {
	st := v.GetStatus()
	switch {
	case !v.GetEffectiveSpec().GetWarm() || st.GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING:
		return nil
	case st.GetWarm():
		return []string{"Started warm: from its saved boot"}
	}
	return []string{"Started cold: with a normal boot"}
}

func phaseText(v *blixardv1.VM) string {
	return camelCase(v.GetStatus().GetPhase().String(), "VM_PHASE_")
}

// healthText returns the HEALTH column: the result of the probes, or CrashLoop.
func healthText(v *blixardv1.VM) string {
	if isCrashLooping(v) {
		return "CrashLoop"
	}
	return camelCase(v.GetStatus().GetHealth().String(), "HEALTH_STATE_")
}

// isCrashLooping reports whether a VM that should run fails repeatedly.
func isCrashLooping(v *blixardv1.VM) bool {
	return shouldRun(v) && v.GetStatus().GetFailureCount() >= cluster.CrashLoops
}

func hypervisorText(v *blixardv1.VM) string {
	h := v.GetStatus().GetHypervisor()
	if h == 0 {
		h = v.GetEffectiveSpec().GetHypervisor()
	}
	if h == blixardv1.Hypervisor_HYPERVISOR_PROCESS || v.GetEffectiveSpec().GetProcess() != nil {
		return "process (no isolation)"
	}
	if h == 0 {
		return ""
	}
	return kebabCase(h.String(), "HYPERVISOR_")
}

func nodeTable(nodes []*blixardv1.Node, now time.Time) table {
	t := table{
		head: []string{"NAME", "STATUS", "SERVER", "HOST", "VMS", "VCPUS", "MEMORY", "AGE"},
		wide: []string{"UID", "ADDRESS", "DISK", "HYPERVISORS", "LABELS", "VERSION"},
	}
	for _, n := range nodes {
		st := n.GetStatus()
		host, vms, vcpus, memory, disk := "no", "", "", "", ""
		if st.GetHost() {
			host = "yes"
			c, a := st.GetCapacity(), st.GetAllocated()
			vms = fmt.Sprint(st.GetVmCount())
			vcpus = fmt.Sprintf("%d/%d", a.GetVcpus(), c.GetVcpus())
			memory = sizeText(a.GetMemoryBytes()) + "/" + sizeText(c.GetMemoryBytes())
			disk = sizeText(a.GetDiskBytes()) + "/" + sizeText(c.GetDiskBytes())
		}
		t.names = append(t.names, n.GetName())
		t.rows = append(t.rows, []string{
			n.GetName(), nodeStatus(n), serverText(n), host, vms, vcpus, memory, ageText(n.GetCreateTime(), now),
			n.GetUid(), st.GetAddress(), disk, hypervisorsText(st.GetHypervisors()), labelText(n.GetLabels()), st.GetVersion(),
		})
	}
	return t
}

// serverTable lists servers with the few fields that a host stores about them.
func serverTable(nodes []*blixardv1.Node) table {
	t := table{head: []string{"NAME", "SERVER", "ADDRESS"}, wide: []string{"UID"}}
	for _, n := range nodes {
		t.names = append(t.names, n.GetName())
		t.rows = append(t.rows, []string{n.GetName(), serverText(n), n.GetStatus().GetAddress(), n.GetUid()})
	}
	return t
}

func serverText(n *blixardv1.Node) string {
	switch st := n.GetStatus(); {
	case !st.GetServer():
		return "no"
	case st.GetVoter():
		return "voter"
	case st.GetPhase() == blixardv1.NodePhase_NODE_PHASE_LEAVING:
		return "leaving"
	}
	return "no vote"
}

func nodeStatus(n *blixardv1.Node) string {
	st := n.GetStatus()
	s := []string{camelCase(st.GetPhase().String(), "NODE_PHASE_")}
	if r := st.GetReason(); r != "" {
		s = append(s, r)
	}
	switch {
	case st.GetDrain().GetDone():
		s = append(s, "Drained")
	case n.GetSpec().GetDrain() != nil:
		s = append(s, "Draining")
	case n.GetSpec().GetCordoned() && st.GetReason() != "Removed":
		s = append(s, "Cordoned")
	}
	return strings.Join(s, ",")
}

func hypervisorsText(list []*blixardv1.NodeHypervisor) string {
	var s []string
	for _, h := range list {
		name := kebabCase(h.GetHypervisor().String(), "HYPERVISOR_")
		if h.GetKvm() {
			name += "+kvm"
		}
		s = append(s, name)
	}
	return strings.Join(s, ",")
}

func labelText(m map[string]string) string {
	var s []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		s = append(s, k+"="+m[k])
	}
	return strings.Join(s, ",")
}

// camelCase converts PREFIX_ROAD_RUNNER to RoadRunner.
func camelCase(s, prefix string) string {
	s = strings.TrimPrefix(s, prefix)
	if s == "UNSPECIFIED" {
		return ""
	}
	var b strings.Builder
	for p := range strings.SplitSeq(s, "_") {
		b.WriteString(p[:1] + strings.ToLower(p[1:]))
	}
	return b.String()
}

// kebabCase converts PREFIX_ROAD_RUNNER to road-runner.
func kebabCase(s, prefix string) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(s, prefix)), "_", "-")
}

func mibText(n uint64) string {
	switch {
	case n == 0:
		return "0"
	case n%(1<<20) == 0:
		return fmt.Sprintf("%dTi", n>>20)
	case n >= 10<<10:
		return fmt.Sprintf("%.0fGi", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%dMi", n)
}

// sizeText formats a size, rounded down to whole MiB.
func sizeText(bytes uint64) string { return mibText(bytes >> 20) }

// countText returns a count with its noun, such as "1 disk" or "2 disks".
func countText(n int, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}

func bytesText(n uint64) string {
	switch {
	case n < 1<<10:
		return fmt.Sprintf("%d B", n)
	case n < 1<<20:
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	case n < 1<<30:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
}

func ageText(t *timestamppb.Timestamp, now time.Time) string {
	if t == nil {
		return ""
	}
	d := max(now.Sub(t.AsTime()), 0)
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh", int(d.Hours()))
	}
	return fmt.Sprintf("%dd", int(d.Hours()/24))
}

func verdictTable(verdicts []*blixardv1.PlacementVerdict) table {
	t := table{head: []string{"NODE", "VERDICT", "LOAD", "WHY NOT"}}
	for _, v := range verdicts {
		verdict := "does not fit"
		switch {
		case v.GetChosen():
			verdict = "placed here"
		case v.GetFits():
			verdict = "fits"
		}
		t.names = append(t.names, v.GetNode())
		t.rows = append(t.rows, []string{v.GetNode(), verdict,
			fmt.Sprintf("%.1f%%", v.GetLoadPercent()), strings.Join(v.GetReasons(), "; ")})
	}
	return t
}
