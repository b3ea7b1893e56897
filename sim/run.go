package sim

import (
	"cmp"
	"runtime/debug"
	"time"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/client/backups"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/vmm/mark"
)

// A Simulation is a world with its clients, faults and checkers.
type Simulation struct {
	*world.World
	Clients  *client.Pool
	Faults   *fault.Injector
	Checkers *check.Checkers

	config        Config
	marks         map[string]time.Duration // as in Result
	disasters     []DisasterStep           // as in Result
	resumeDeploys func()
	formedAt      int64
	lastUnready   uint64 // the node that isFormed last found not ready
}

// New returns a simulation whose machines are off. The caller must close the simulation.
func New(cfg Config) *Simulation {
	cfg.setDefaults()

	// Each run must last until the volumes of its interrupted restores are gone.
	limits := cfg.Mix.Limits
	limits.StagedAge = cmp.Or(limits.StagedAge, 15*record.Second)
	record.OverrideLimits(limits)

	w := world.New(cfg.world())
	mirrors.Attach(w)
	clients := client.NewPool(w, &cfg.Mix.Workload)

	s := &Simulation{
		World:    w,
		Clients:  clients,
		Faults:   fault.NewInjector(w, clients, &cfg.Mix.Schedule, cfg.Script),
		Checkers: check.New(w, clients, check.Options{ConvergenceTimeout: cfg.ConvergenceTimeout, SkipsCostly: cfg.skipsCostlyCheckers()}),
		config:   cfg,
		marks:    map[string]time.Duration{},
	}
	mark.Observe(s.recordMark)
	s.recordDisasters()
	return s
}

func (s *Simulation) recordMark(name string) {
	if s.Checkers.AreObserving() { // they call the product with requests that nobody has sent
		return
	}
	if _, isKnown := s.marks[name]; !isKnown {
		s.marks[name] = time.Duration(s.Now)
		s.LogEvent(nil, "mark: "+name)
	}
}

// Close restores the global state, so that another simulation can be created.
func (s *Simulation) Close() {
	s.World.Close()
	mark.Observe(nil)
	record.OverrideLimits(record.Limits{})
}

// Run runs a simulation through its phases, and returns its result.
func Run(cfg Config) Result {
	s := New(cfg)
	defer s.Close()
	s.Run()
	return s.Result()
}

// Run founds the cluster, runs clients among faults, heals the world, and checks that it converges.
func (s *Simulation) Run() {
	defer func() {
		if r := recover(); r != nil {
			s.FailRun(world.Panicked, "%v\n%s", r, debug.Stack())
		}
	}()

	if subject := s.config.Mix.FileTrials; subject != "" {
		s.runFileTrials(subject)
		return
	}
	if trials := s.config.Mix.ReplicaTrials; trials > 0 {
		s.runReplicaTrials(trials)
		return
	}

	s.FormCluster()
	if s.IsOver() {
		return
	}

	mix := s.config.Mix
	if mix.Accounts {
		s.Clients.CreateAccounts()
	}
	s.Clients.CreateInitialVMs()
	if mix.hasFaultsAfterRestore() {
		s.Clients.CreateUnusedInvitation()
	}

	s.runSafetyPhase()
	if s.IsOver() {
		return
	}

	if mix.healsQuorumFirst() && s.Faults.HealQuorum(mix.Quorum) {
		s.Checkers.CheckQuorum()
	}
	if s.IsOver() {
		return
	}

	s.Faults.Heal()
	if mix.hasDisaster() {
		s.runRestores()
	}
	if mix.VerifiesOften {
		// End the frequent verifications, so that the cluster comes to rest.
		s.Clients.SetVerifyInterval(7 * 24 * time.Hour)
	}

	s.Checkers.CheckEnd()
	if mix.Drill != "" && !s.IsOver() {
		drill.Run(mix.Drill, s.World, s.Clients, s.Faults, s.Checkers)
	}
}

// runSafetyPhase runs the phase with faults. If a disaster follows, a backup is taken at a random time.
func (s *Simulation) runSafetyPhase() {
	s.Phase = world.Safety
	s.formedAt = s.Now
	s.TraceText(nil, "faults begin")

	s.Clients.Start()
	s.resumeDeploys = deployer.Start(s.World, s.Clients)
	backups.Start(s.World, s.Clients)
	s.Checkers.StartWatcher()
	s.Faults.Start()

	mix := s.config.Mix
	if mix.hasDisaster() {
		r := chance.Stream(mix.Disaster, "backup")
		s.RunLater(chance.Uniform(r, 0, mix.Safety), s.TakeBackup)
	}
	s.RunFor(mix.Safety)
}
