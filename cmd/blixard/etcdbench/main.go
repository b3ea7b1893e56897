// Command etcdbench measures three Blixard servers and three etcd servers in turns, and prints their ratios.
//
// Both systems use TLS and fsync, and get the same requests with 600 bytes of text. The clients share the
// machine with the servers. This is a module of its own, so that Blixard does not depend on etcd.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
)

// A system is one column of the comparison.
type system struct {
	name       string
	start      func(context.Context, *cluster) error
	hasBatches bool
}

func main() {
	program := flag.String("blixard", "blixard", "The `program` to measure.")
	rounds := flag.Int("rounds", 3, "How often each system runs. The tables have medians.")
	only := flag.String("only", "", "Run only the systems whose name contains this `text`, as for a profile.")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	switch {
	case flag.Arg(0) == etcdCommand:
		err = serveEtcd(ctx, flag.Args()[1:])
	case flag.NArg() > 0 || *rounds < 1:
		err = errors.New("use only flags, and at least one round: -h lists them")
	default:
		err = compareKinds(ctx, *program, *only, *rounds)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "etcdbench:", err)
		os.Exit(1)
	}
}

// compareKinds makes one comparison for VMs that are placed, and one for VMs that fit no host.
func compareKinds(ctx context.Context, program, only string, rounds int) error {
	matches := 0
	for _, placed := range []bool{true, false} {
		present := blixard("Blixard", program, placed)
		present.hasBatches = true
		systems := []system{present, {name: "etcd", start: startEtcd}}
		systems = slices.DeleteFunc(systems, func(s system) bool { return !strings.Contains(s.name, only) })
		if len(systems) == 0 {
			continue
		}
		matches += len(systems)
		if err := compare(ctx, systems, rounds); err != nil {
			return err
		}
	}

	if matches == 0 {
		return fmt.Errorf("no system has %q in its name: try Blixard, etcd, placed or \"no host\"", only)
	}
	return nil
}

// compare runs the systems in turns, and prints the figures of each, and the ratios of the first to the others.
func compare(ctx context.Context, systems []system, rounds int) error {
	results := make([][]result, len(systems))
	for round := range rounds {
		fmt.Fprintf(os.Stderr, "%s: round %d of %d\n", systems[0].name, round+1, rounds)
		measured, err := measureRound(ctx, systems)
		if err != nil {
			return err
		}
		for i, r := range measured {
			results[i] = append(results[i], r)
		}
	}

	for i, s := range systems {
		printFigures(s.name, results[i])
		if i > 0 {
			printRatios(systems[0].name+", against "+s.name, results[0], results[i])
		}
	}
	return nil
}
