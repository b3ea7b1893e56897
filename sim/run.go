package sim

import (
	"runtime/debug"
	"time"
)

// A Simulation is a world with its clients, faults and checkers.
type Simulation struct {
	*World
	Clients  *Pool
	Faults   *Injector
	Checkers *Checkers

	config      Config
	foundedAt   int64
	lastUnready uint64 // the node that isFormed last found not ready
}

// New returns a simulation whose machines are off. The caller must close the simulation.
func New(cfg Config) *Simulation {
	cfg.setDefaults()
	w := NewWorld(cfg.world())
	clients := NewPool(w, &cfg.Mix.Workload)
	return &Simulation{
		World: w, Clients: clients, config: cfg,
		Faults: NewInjector(w, clients, &cfg.Mix.Schedule, cfg.Script), Checkers: NewCheckers(w, clients, cfg.Patience),
	}
}

// Run runs a simulation through its phases, and returns its result.
func Run(cfg Config) Result {
	s := New(cfg)
	defer s.Close()
	s.runPhases()
	return s.Result()
}

// runPhases founds the cluster, runs clients among faults, heals the world, and checks that it converges.
func (s *Simulation) runPhases() {
	defer func() {
		if r := recover(); r != nil {
			s.failRun(panicked, "%v\n%s", r, debug.Stack())
		}
	}()
	if s.Found(); s.isOver() {
		return
	}
	s.Clients.createInitialVMs()
	if s.runSafetyPhase(); s.isOver() {
		return
	}
	mix := s.config.Mix
	if mix.Quorum != 0 && s.Faults.HealQuorum(mix.Quorum) {
		s.Checkers.CheckQuorum()
	}
	if s.isOver() {
		return
	}
	s.Faults.Heal()
	if mix.Disaster != 0 {
		s.runDisaster(mix.Disaster, true)
		if s.Clients.HasArchives() {
			s.RunUntil(2*time.Minute, s.isFormed)
			s.Clients.uploadArchives()
		}
	}
	s.Checkers.CheckEnd()
	if mix.Drill != "" && !s.isOver() {
		runDrill(mix.Drill, s.World, s.Clients, s.Faults, s.Checkers)
	}
}

// runSafetyPhase runs the phase with faults. If a disaster follows, a backup is taken at a random time.
func (s *Simulation) runSafetyPhase() {
	s.phase, s.foundedAt = safety, s.now
	s.traceText(nil, "faults begin")
	s.Clients.Start()
	s.Checkers.StartWatcher()
	s.Faults.Start()
	mix := s.config.Mix
	if mix.Disaster != 0 {
		s.Faults.ExpectRestore()
		s.runLater(uniformDelay(newStream(mix.Disaster, "backup"), 0, mix.Safety), s.takeBackup)
	}
	s.RunFor(mix.Safety)
}
