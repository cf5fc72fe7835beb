apiVersion: v2
name: tulle
description: An encrypted pod network with NetworkPolicy
type: application
version: 0.17.0
appVersion: "0.17.0"
keywords: [cni, network, networkpolicy, wireguard]
