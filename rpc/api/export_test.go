package api

const MaxWatchItems = maxWatchItems
