package nix

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Evaluate evaluates a remote flake in the confinement of this host, and keeps the derivations for a day unless the
// request is a dry run. progress may be nil.
func (b *Builder) Evaluate(ctx context.Context, req *blixardv1.EvaluateFlakeRequest, progress func(string)) (_ *eval.Result, err error) {
	if req.Ref == "" {
		return &eval.Result{Summary: &blixardv1.FlakeSummary{System: b.system}}, nil
	}

	if err := b.evaluations.acquireSlot(ctx, nil); err != nil {
		return nil, err
	}
	defer b.evaluations.releaseSlot()
	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()

	work, err := os.MkdirTemp(b.workRoot(), "evaluate-")
	if err != nil {
		return nil, fmt.Errorf("create a work directory: %w", wrapDiskFull(err))
	}
	defer func() { err = errors.Join(err, removeAll(work)) }()
	dir := filepath.Join(work, "nix") // the confinement allows its parent
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create a work directory: %w", wrapDiskFull(err))
	}

	evaluator := eval.Evaluator{
		Run:      b.confinedIn(dir),
		CacheDir: filepath.Join(b.cfg.Dir, "evaluations"),
		TempDir:  dir,
		Jobs:     b.cfg.Jobs,
		Progress: progress,
	}
	flake, err := evaluator.Open(ctx, req.Ref)
	if err != nil {
		return nil, err
	}

	const attempts = 2 // a garbage collection may delete a derivation before it has its root
	for attempt := 1; ; attempt++ {
		result, err := flake.Evaluate(ctx, eval.Query{System: b.system, Request: req})
		if err != nil || req.DryRun {
			return result, err
		}

		err = b.keepDerivations(ctx, result.VMs)
		if err == nil {
			return result, nil
		}
		if attempt == attempts {
			return nil, err
		}
	}
}

// confinedIn returns the Run for an evaluation in a directory.
func (b *Builder) confinedIn(dir string) eval.Run {
	return func(ctx context.Context, c eval.Command) (string, error) {
		run := command{what: c.What, program: b.tools.nix, args: c.Args, env: c.Env, dir: dir, memoryMiB: b.cfg.MemoryMiB, log: newLog()}
		run.log.addSink(newSink(c.Stderr))
		if c.Program == "nix-store" { // it only queries the store
			run.program = b.tools.store
			return b.commandOutput(ctx, run)
		}
		return b.evaluationOutput(ctx, run)
	}
}

func (b *Builder) keepDerivations(ctx context.Context, vms []*blixardv1.FlakeVM) error {
	for _, vm := range vms {
		derivation := vm.Spec.GetFlake().Derivation
		if derivation == "" { // the VM is for another system
			continue
		}
		if err := b.KeepForADay(ctx, derivation); err != nil {
			return fmt.Errorf("keep the derivation of the VM %s: %w", vm.Name, err)
		}
	}
	return nil
}
