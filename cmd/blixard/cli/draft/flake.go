package draft

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/nixflake/eval"
	"github.com/blixard/blixard/nixflake/nixstore"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/meminfo"
)

// FlakeOptions are the user's choices for a flake.
type FlakeOptions struct {
	// Nix is the program (default: $BLIXARD_NIX, or nix in PATH).
	Nix string
	// BuildHere lets this machine evaluate and build the flake, even a remote one.
	BuildHere bool
	NixFlags
}

// flagForThisMachine returns a flag with which this machine evaluates even a remote flake, or "".
func (o FlakeOptions) flagForThisMachine() string {
	if o.BuildHere {
		return "--build-here"
	}
	return o.firstGiven()
}

// Flake is the way from a reference to the hosts, for all commands. The Nix of this machine evaluates a local flake,
// and a host evaluates a remote one. All calls concern the version that the first one has read.
type Flake struct {
	ref     string
	options FlakeOptions
	// opened and nix are set by the first evaluation on this machine.
	opened *eval.Flake
	nix    string
	status *statusLine
	// systems has the Nix system of the hosts with some labels.
	systems map[string]string
	warned  []string
}

// NewFlake returns the flake of a reference without an attribute. Nothing is read yet.
func NewFlake(ref string, options FlakeOptions) *Flake {
	return &Flake{ref: ref, options: options, systems: map[string]string{}}
}

// CheckFlakeRef refuses a reference with a password or a token, before any error or log can quote it.
func CheckFlakeRef(ref string) error {
	if refusal := vmspec.CheckFlakeHasNoSecret("", ref); refusal != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: refusal.Message, Next: refusal.Advice}
	}
	return nil
}

func (f *Flake) isEvaluatedHere() bool {
	_, isLocal := nixflake.ParseLocalRef(f.ref)
	return isLocal || f.options.flagForThisMachine() != ""
}

// Evaluate returns the VMs that a request selects, for a plan: no file is sent. The request needs no reference.
func (f *Flake) Evaluate(cli *cmdclient.Client, req *blixardv1.EvaluateFlakeRequest) (*eval.Result, error) {
	req = proto.CloneOf(req)
	req.DryRun = true
	result, err := f.evaluate(cli, req)
	if err != nil {
		return nil, err
	}

	if ignored := result.Summary.GetIgnored(); len(ignored) > 0 {
		f.Warn(cli, "Blixard does not apply these settings of the flake: %s.", strings.Join(ignored, ", "))
	}
	if f.options.BuildHere {
		for _, vm := range result.VMs {
			vm.Spec.GetFlake().Derivation = ""
		}
	}
	return result, markReplacedImages(cli, result.VMs)
}

// markReplacedImages stores FlakeVM.replaced_images in the specs, unless the cluster version is too low for that.
func markReplacedImages(cli *cmdclient.Client, vms []*blixardv1.FlakeVM) error {
	if !slices.ContainsFunc(vms, func(vm *blixardv1.FlakeVM) bool { return len(vm.ReplacedImages) > 0 }) {
		return nil
	}
	settings, err := cli.API.Cluster.GetSettings(cli.Context(), &blixardv1.GetSettingsRequest{})
	if err != nil || settings.ClusterVersion < vmspec.ScratchClusterVersion {
		return err
	}

	for _, vm := range vms {
		for _, volume := range vm.Spec.GetFlake().GetConfig().GetVolumes() {
			volume.ReplacedByPreStart = slices.Contains(vm.ReplacedImages, volume.Image)
		}
	}
	return nil
}

// Warn prints a warning about the flake, once.
func (f *Flake) Warn(cli *cmdclient.Client, format string, args ...any) {
	text := output.OneLine(fmt.Sprintf(format, args...))
	if !slices.Contains(f.warned, text) {
		f.warned = append(f.warned, text)
		fmt.Fprintln(cli.Err, "Warning:", text)
	}
}

// WarnAboutVM prints the settings of a VM that Blixard ignores, and the warnings of Nix for a new system. existing may be nil.
func (f *Flake) WarnAboutVM(cli *cmdclient.Client, vm *blixardv1.FlakeVM, existing *blixardv1.VM, takesOver bool) {
	for _, setting := range vm.Ignored {
		// A user may have turned the old start off for a take-over.
		isExpected := strings.HasSuffix(setting, ".autostart") && (takesOver || existing != nil)
		if !isExpected {
			f.Warn(cli, "Blixard does not apply %s, which concerns the host module of microvm.nix.", setting)
		}
	}

	if existing.GetSpec().GetFlake().GetStorePath() == vm.Spec.GetFlake().GetStorePath() {
		return
	}
	for _, warning := range vm.Warnings {
		f.Warn(cli, "%s: %s", vm.Name, warning)
	}
}

func (f *Flake) evaluate(cli *cmdclient.Client, req *blixardv1.EvaluateFlakeRequest) (*eval.Result, error) {
	if err := CheckFlakeRef(f.ref); err != nil {
		return nil, err
	}
	cli.ExtendTimeout(cmdclient.BuildTimeout)
	f.status = newStatusLine(cli)
	defer f.status.Clear()

	if !f.isEvaluatedHere() {
		req.Ref = f.ref
		f.status.show("evaluating the flake")
		result, err := evaluateOnHost(cli, req, f.status.show)
		if err != nil {
			return nil, err
		}
		f.ref = cmp.Or(result.Summary.Ref, f.ref)
		return result, nil
	}

	query := eval.Query{Request: req}
	if !req.OnlySummary {
		var err error
		query.System, err = f.System(cli, req.Require)
		if err != nil {
			return nil, err
		}
	}
	if err := f.open(cli); err != nil {
		return nil, nixFailure(err, f.options.ShowTrace)
	}
	result, err := f.opened.Evaluate(cli.Context(), query)
	return result, nixFailure(err, f.options.ShowTrace)
}

// System returns the Nix system of the hosts with some labels.
func (f *Flake) System(cli *cmdclient.Client, require map[string]string) (string, error) {
	key := output.Labels(require)
	if f.systems[key] == "" {
		result, err := evaluateOnHost(cli, &blixardv1.EvaluateFlakeRequest{Require: require}, func(string) {})
		if err != nil {
			return "", err
		}
		f.systems[key] = result.Summary.System
	}
	return f.systems[key], nil
}

func evaluateOnHost(cli *cmdclient.Client, req *blixardv1.EvaluateFlakeRequest, progress func(string)) (*eval.Result, error) {
	// A stream fails at once during an election. This read waits for a leader.
	if _, err := cli.API.VM.ListVMs(cli.Context(), &blixardv1.ListVMsRequest{PageSize: 1}); err != nil {
		return nil, err
	}

	stream, err := cli.API.Flake.EvaluateFlake(cli.Context(), req)
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	result := &eval.Result{}
	for stream.Receive() {
		switch part := stream.Msg(); {
		case part.Summary != nil:
			result.Summary = part.Summary
		case part.Vm.GetSpec().GetFlake() != nil:
			result.VMs = append(result.VMs, part.Vm)
		case part.Progress != "":
			progress(part.Progress)
		}
	}
	if err := stream.Err(); err != nil {
		const showsTrace = false
		return nil, nixFailure(err, showsTrace)
	}
	if result.Summary == nil {
		return nil, errors.New("the host has returned no summary of the flake")
	}
	return result, nil
}

// open lets the Nix of this machine read the flake, once.
func (f *Flake) open(cli *cmdclient.Client) error {
	if f.opened != nil {
		return nil
	}

	flags, err := f.options.forEvaluator()
	if err != nil {
		return err
	}
	f.nix, err = exec.LookPath(cmp.Or(f.options.Nix, os.Getenv("BLIXARD_NIX"), "nix"))
	if err != nil {
		missing := &failure.Failure{
			Code: failure.ExitError,
			What: "a local flake needs Nix on this machine",
			Why:  err.Error(),
			Next: "install Nix 2.20 or newer, or set BLIXARD_NIX to its path; a remote flake, such as github:OWNER/NAME, needs none",
		}
		if flag := f.options.flagForThisMachine(); flag != "" {
			missing.What = flag + " needs Nix on this machine"
		}
		return missing
	}

	evaluator := eval.Evaluator{
		Run:      eval.Local(f.nix),
		Flags:    flags,
		CacheDir: userDir("XDG_CACHE_HOME", ".cache"),
		Jobs:     evaluationJobs(),
		Progress: func(text string) { f.status.show(text) },
		Consent: func(flake string, sources []string) error {
			f.status.Clear()
			return requireFlakeConsent(cli.Terminal, flake, sources)
		},
		RefuseFile: refuseSheet,
	}

	// The answer to a question replaces the context of the time limit.
	ctx := cli.Context()
	if cli.IsInteractive() && !cli.Yes {
		ctx = cli.CommandContext()
	}
	f.opened, err = evaluator.Open(ctx, f.ref)
	return err
}

// refuseSheet keeps a recovery sheet out of the Nix store, which all users and many guests can read.
func refuseSheet(path string) error {
	if !sheetfile.IsAt(path) {
		return nil
	}
	return sheetfile.Refusal(path, "the Nix store")
}

// evaluationJobs returns how many evaluations this machine can run at once.
func evaluationJobs() int {
	const bytesPerJob = 1 << 30  // a NixOS system needs about 0.7 GB
	available := uint64(4 << 30) // without /proc, as on macOS

	if memory, err := meminfo.Read(); err == nil {
		available = memory.AvailableBytes
	}

	// A container, as in CI, may have less than its machine.
	limitText, _ := os.ReadFile("/sys/fs/cgroup/memory.max")
	var limit uint64
	if _, err := fmt.Sscan(string(limitText), &limit); err == nil {
		available = min(available, limit)
	}
	return max(1, min(runtime.GOMAXPROCS(0), int(available/bytesPerJob)))
}

// Provide gives a host all that it needs to build an evaluated VM, and sets the source node of the spec.
// The first of the hosts that responds gets an upload, or else any host.
func (f *Flake) Provide(cli *cmdclient.Client, name string, spec *blixardv1.VMSpec, hosts []string) error {
	flake := spec.GetFlake()
	req := &blixardv1.EvaluateFlakeRequest{
		Require:    spec.Require,
		Attributes: map[string]string{name: flake.Attribute},
		Imports:    map[string]*blixardv1.ImportedPaths{name: {Paths: flake.Imports}},
	}
	SetInterfaceChanges(req, name, flake.InterfaceChanges)

	// The request evaluates only if the derivation is gone. No root protects that on this machine, so a garbage
	// collection may also delete it during the first attempt.
	var failed error
	for range 2 {
		result, err := f.evaluate(cli, proto.CloneOf(req))
		if err != nil {
			return err
		}
		if len(result.VMs) != 1 || result.VMs[0].Spec.GetFlake().StorePath != flake.StorePath {
			return &failure.Failure{Code: failure.ExitConflict, What: "the system of " + name + " has changed during the command", Next: "repeat the command"}
		}
		present := result.VMs[0].Spec.GetFlake()
		if !f.isEvaluatedHere() {
			flake.SourceNode = present.SourceNode
			return nil
		}

		flake.SourceNode, failed = f.deliver(cli, name, present.Derivation, spec, hosts)
		if failed == nil || !f.hasLost(cli, present.Derivation) {
			break
		}
	}
	return failed
}

// BuiltPackages returns the packages of a runner that Provide has built on this machine, as "NAME VERSION".
func (f *Flake) BuiltPackages(cli *cmdclient.Client, runner string) ([]string, error) {
	closure, err := f.store().Closure(cli.Context(), runner)
	if err != nil {
		return nil, err
	}
	return nixflake.InstalledPackages(closure)
}

func (f *Flake) store() nixstore.Store {
	return nixstore.Local(filepath.Join(filepath.Dir(f.nix), "nix-store"))
}

// hasLost reports whether the store of this machine is known to lack a path.
func (f *Flake) hasLost(cli *cmdclient.Client, path string) bool {
	missing, _ := f.store().Missing(cli.Context(), []string{path}) // the caller has an error to report
	return len(missing) > 0
}

// deliver uploads a derivation, or with BuildHere its result, and returns the name of the host.
func (f *Flake) deliver(cli *cmdclient.Client, name, derivation string, spec *blixardv1.VMSpec, hosts []string) (string, error) {
	upload := nixstore.Upload{StorePath: derivation, Require: spec.Require}
	if f.options.BuildHere {
		roots, err := os.MkdirTemp("", "blixard-build-")
		if err != nil {
			return "", fmt.Errorf("create a directory for the build of %s: %w", name, err)
		}
		defer func() { _ = os.RemoveAll(roots) }() // a link that remains only delays a garbage collection

		cli.RenewTimeout(cmdclient.BuildTimeout)
		if err := f.opened.Build(cli.Context(), name, derivation, filepath.Join(roots, "result"), cli.Err); err != nil {
			return "", nixFailure(err, f.options.ShowTrace)
		}
		upload.StorePath = spec.GetFlake().StorePath
	}

	resume := cli.SuspendTimeout()
	defer resume()
	status := newStatusLine(cli)
	upload.Progress = func(p nixstore.Progress) {
		status.show(fmt.Sprintf("sending %s to %s: %s", name, p.Node, progressText(int64(p.SentBytes), int64(p.MissingBytes))))
	}

	var sent nixstore.Progress
	var err error
	for _, host := range append(slices.DeleteFunc(slices.Clone(hosts), func(host string) bool { return host == "" }), "") {
		upload.Node = host
		sent, err = f.store().Upload(cli.Context(), cli.API.Flake, upload)
		hostCantReceive := []connect.Code{connect.CodeUnavailable, connect.CodeNotFound, connect.CodeFailedPrecondition}
		if err == nil || !slices.Contains(hostCantReceive, connect.CodeOf(err)) {
			break
		}
	}
	status.Clear()
	if err != nil {
		return "", fmt.Errorf("cannot send the VM %s: %w", name, err)
	}

	if sent.MissingPaths > 0 && !cli.Quiet {
		fmt.Fprintf(cli.Err, "Sent %d of the %d store paths of %s to %s (%s).\n",
			sent.MissingPaths, sent.Paths, name, output.OneLine(sent.Node), output.Bytes(sent.MissingBytes))
	}
	return sent.Node, nil
}

// statusLine shows progress on a terminal. The log of a script gets a line now and then.
type statusLine struct {
	*output.Progress
	cli   *cmdclient.Client
	shown time.Time
}

func newStatusLine(cli *cmdclient.Client) *statusLine {
	return &statusLine{Progress: cli.NewProgress(), cli: cli, shown: time.Now()}
}

func (s *statusLine) show(text string) {
	const logInterval = 10 * time.Second
	s.Set("%s", output.OneLine(text))
	if !s.IsVisible() && !s.cli.Quiet && time.Since(s.shown) >= logInterval {
		fmt.Fprintln(s.cli.Err, output.OneLine(text))
		s.shown = time.Now()
	}
}

// nixFailure converts an error, which may be nil, and shortens the output of Nix in it unless the user wants the trace.
func nixFailure(err error, showsTrace bool) error {
	if err == nil {
		return nil
	}

	var text, next string
	if refusal, ok := errors.AsType[*eval.Error](err); ok {
		text = refusal.What
		next = output.OneLine(refusal.Next)
	} else if strings.Contains(err.Error(), "\n") {
		original := failure.AsFailure(err)
		text = original.What
		next = cmp.Or(original.Next, "correct the flake; a deploy can leave out a VM with --skip NAME")
	} else {
		return err
	}

	maxLines := 12
	if showsTrace {
		maxLines = math.MaxInt
	}
	what, details, _ := strings.Cut(text, "\n")
	return &failure.Failure{Code: failure.ExitError, What: output.OneLine(what), Why: output.ElideLines(details, maxLines), Next: next}
}
