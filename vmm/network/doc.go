// Package network turns the interfaces of an assignment into what a host must set up for them.
//
// [NICsOf] returns the guest's side: addresses, routes and name servers, for a driver's command line.
// [TapConfigsOf] returns the host's side: the taps and bridges that package links creates. Both validate
// their input again, because its values end up on command lines.
package network
