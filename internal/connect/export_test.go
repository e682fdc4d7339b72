package connect

var GiveRoot = giveRoot
