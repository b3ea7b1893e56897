package sim

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// Result is the outcome of a run.
type Result struct {
	Seed      uint64            `json:"seed"`
	Profile   string            `json:"profile"`
	Mutant    string            `json:"mutant,omitempty"`
	Hash      uint64            `json:"hash"`
	Events    uint64            `json:"events"`
	Steps     uint64            `json:"steps"`
	Formed    time.Duration     `json:"formed"` // how long it took to found the cluster
	Simulated time.Duration     `json:"simulated"`
	Faults    map[string]int    `json:"faults"`
	Checks    map[string]int    `json:"checks"`
	Excused   map[string]int    `json:"excused,omitempty"` // the uses of each exemption
	Injected  []string          `json:"injected,omitempty"`
	Disasters []DisasterStep    `json:"disasters,omitempty"`
	Failure   *world.Failure    `json:"failure,omitempty"`
	Used      client.UsedFields `json:"used,omitempty"`

	Varied world.Variation `json:"varied,omitempty"`
	// Marks has the time at which the run first reached each of its marks.
	Marks map[string]time.Duration `json:"marks,omitempty"`
}

// Result returns the outcome so far.
func (s *Simulation) Result() Result {
	r := Result{
		Seed:      s.config.Seed,
		Profile:   s.config.Profile,
		Mutant:    s.config.Mutant,
		Steps:     s.Steps,
		Formed:    time.Duration(s.formedAt),
		Simulated: time.Duration(s.Now),
		Faults:    s.Counts,
		Checks:    s.Checkers.Counts(),
		Excused:   s.Excused,
		Disasters: s.disasters,
		Failure:   s.Failure,
		Used:      s.Checkers.Used(),
		Varied:    s.config.Varied,
		Marks:     s.marks,
	}
	r.Hash, r.Events = s.Progress()
	for _, step := range s.Faults.Steps {
		r.Injected = append(r.Injected, step.String())
	}
	return r
}

// Command returns the shell command that repeats the run.
func (r Result) Command() string {
	if r.Profile == "" {
		return "" // a seed alone doesn't repeat a story or transcript
	}

	if r.Mutant != "" {
		return r.RunCommand()
	}
	return "go test ./sim " + r.Flags()
}

// RunCommand returns the command of blixard-sim that repeats the run of a seed.
func (r Result) RunCommand() string {
	command := "go run ./cmd/blixard-sim run " + r.Flags()
	if r.Mutant != "" {
		command += " -mutant=" + r.Mutant
	}
	return command
}

// Flags returns the flags that select the world of a seed.
func (r Result) Flags() string {
	flags := fmt.Sprintf("-seed=%d -profile=%s", r.Seed, r.Profile)
	if len(r.Varied) > 0 {
		flags += " -varied=" + r.Varied.String()
	}
	return flags
}
