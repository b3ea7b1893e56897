package api

const MaxWatchItems = maxWatchItems

var MayReachHost = mayReachHost
