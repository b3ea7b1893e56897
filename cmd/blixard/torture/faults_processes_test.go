package torture_test

import "syscall"

// pickProcess returns one process of a program, from the first candidate that has any.
func (s *strike) pickProcess(program string) []hostProcess {
	for _, m := range s.candidates {
		if all := m.processesOf(program); len(all) > 0 {
			process := pick(s.random, all)
			s.describe("%v on %s", process, m.Name)
			return []hostProcess{process}
		}
	}
	return nil
}

func killOne(program string) func(*strike) {
	return func(s *strike) { signalAll(s.pickProcess(program), syscall.SIGKILL) }
}

func pauseOne(program string) func(*strike) {
	return func(s *strike) { s.pause(s.pickProcess(program)) }
}

// pauseMachine stops all programs of a host. Its kernel still answers, and its timers still fire.
func pauseMachine(s *strike) {
	if processes := s.victim().processes(); len(processes) > 0 {
		s.describe("%d processes on %s", len(processes), s.victim().Name)
		s.pause(processes)
	}
}

func (s *strike) pause(processes []hostProcess) {
	signalAll(processes, syscall.SIGSTOP)
	s.last()
	signalAll(processes, syscall.SIGCONT)
}

func killDaemon(s *strike)     { s.endDaemons(syscall.SIGKILL, s.victim()) }
func killAllDaemons(s *strike) { s.endDaemons(syscall.SIGKILL, s.machines...) }

// endDaemons sends a signal to daemons, which are not restarted while the fault lasts.
func (s *strike) endDaemons(signal syscall.Signal, machines ...*tortureMachine) {
	s.describe("%s", namesOfMachines(machines))
	for _, m := range machines {
		defer m.holdDaemon()()
		signalAll(m.processesOf(daemonProgram), signal)
	}
	s.last()
}

func cutPower(s *strike) {
	if m := s.lockDisk(); m != nil {
		defer m.diskInUse.Unlock()
		s.keepOff(m)
	}
}

// cutAllPower spares only the machines whose disks another fault uses.
func cutAllPower(s *strike) {
	var machines []*tortureMachine
	for m := s.lockDisk(); m != nil; m = s.lockDisk() {
		defer m.diskInUse.Unlock()
		machines = append(machines, m)
	}
	if len(machines) > 0 {
		s.keepOff(machines...)
	}
}

func (s *strike) keepOff(machines ...*tortureMachine) {
	s.describe("%s off", namesOfMachines(machines))
	powerOn := powerOff(machines...)
	s.last()
	powerOn()
}
