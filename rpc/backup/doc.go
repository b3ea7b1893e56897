// Package backup makes the backups of a cluster, on a server.
//
// core/backup decides what is due and what is kept. The worker asks it for the next task, a [Saver] carries the task out,
// and the worker records the result in the state.
//
//	host ── changed pieces ──► Saver ──► repository ──► restic ──► target
//
// Hosts only send data, so they need neither restic nor its password. A Saver keeps nothing between two tasks: it finds
// the parent of each volume in the repository, so any server can continue the work of another.
package backup
