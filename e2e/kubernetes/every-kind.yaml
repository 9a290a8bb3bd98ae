# For history.sh: one object of each kind that kube-apiserver does not create by itself.
{apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {team: café}}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default, namespace: shop}, automountServiceAccountToken: false}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: one, namespace: shop}, data: {empty: "", lines: "a\nb\n"}, binaryData: {bytes: /wA=}}
---
{apiVersion: v1, kind: Secret, metadata: {name: one, namespace: shop}, stringData: {password: hunter2}}
---
apiVersion: v1
kind: Pod
metadata: {name: one, namespace: shop}
spec:
  securityContext: {runAsUser: 0, supplementalGroups: [1, 2]}
  volumes: [{name: settings, configMap: {name: one}}, {name: scratch, emptyDir: {}}]
  containers:
  - name: web
    image: web
    env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: one, key: password}}}]
    resources: {limits: {cpu: 500m, memory: 1Gi}}
    livenessProbe: {httpGet: {port: http}}
    readinessProbe: {tcpSocket: {port: 80}}
---
{apiVersion: v1, kind: PodTemplate, metadata: {name: one, namespace: shop}, template: {spec: {containers: [{name: a, image: a}]}}}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: one, namespace: shop}
spec: {replicas: 0, template: {metadata: {labels: {app: rc}}, spec: {containers: [{name: a, image: a}]}}}
---
{apiVersion: v1, kind: Service, metadata: {name: one, namespace: shop}, spec: {type: NodePort, ports: [{port: 80, targetPort: http}]}}
---
{apiVersion: v1, kind: Event, metadata: {name: one, namespace: shop}, involvedObject: {namespace: shop}, lastTimestamp: "2026-03-08T09:02:10Z"}
---
{apiVersion: v1, kind: LimitRange, metadata: {name: one, namespace: default}, spec: {limits: [{type: Container, max: {cpu: 2}}]}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: one, namespace: default}, spec: {hard: {pods: 10}}}
---
{apiVersion: v1, kind: Node, metadata: {name: one}, spec: {taints: [{key: a, effect: NoSchedule}]}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: one}, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: one, namespace: shop}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec: {replicas: 3, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: "web:1.24"}]}}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: one, namespace: shop}
spec: {selector: {matchLabels: {app: rs}}, template: {metadata: {labels: {app: rs}}, spec: {containers: [{name: a, image: a}]}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: one, namespace: shop}
spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: a, image: a}]}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: one, namespace: shop}
spec: {selector: {matchLabels: {app: ds}}, template: {metadata: {labels: {app: ds}}, spec: {containers: [{name: a, image: a}]}}}
---
{apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: one, namespace: shop}, revision: 1, data: {spec: {a: [1, true]}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: one, namespace: shop}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: one, namespace: shop}
spec: {schedule: "@daily", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: one, namespace: shop}
spec: {maxReplicas: 5, scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: one}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: one, namespace: shop}, spec: {minAvailable: 50%, selector: {}}}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: one}
spec: {signerName: example.com/one, usages: [client auth], request: REQUEST}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: one, namespace: shop}
spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: one, port: {number: 80}}}}]}}]}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: one}, spec: {controller: example.com/one}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: one, namespace: shop}, spec: {podSelector: {}, ingress: [{}]}}
---
{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: one}, handler: runc}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: one}, value: -10}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: one}, provisioner: example.com/one}
---
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: one}, spec: {}}
---
{apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: one}, spec: {drivers: [{name: one, nodeID: one}]}}
---
{apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: {name: one, namespace: shop}, storageClassName: one, capacity: 1Ti}
---
{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: one}, spec: {attacher: one, nodeName: one, source: {persistentVolumeName: one}}}
---
{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: one}, driverName: one, parameters: {iops: "1"}}
---
{apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: one}, spec: {config: [{opaque: {driver: example.com, parameters: {a: 1}}}]}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: one, namespace: shop}, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: one}}]}}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: one, namespace: shop}, spec: {spec: {devices: {}}}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: one}
spec: {driver: example.com, nodeName: one, pool: {name: one, generation: 1, resourceSliceCount: 1}, devices: [{name: a, attributes: {fast: {bool: false}}}]}
---
# The webhooks and the policy match a resource that does not exist, so they are never called.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: one}
webhooks:
- name: one.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {url: "https://127.0.0.1:1"}
  rules: [{operations: [CREATE], apiGroups: [example.com], apiVersions: [v1], resources: [absents]}]
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: one}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: one}
spec:
  validations: [{expression: "true"}]
  matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [example.com], apiVersions: [v1], resources: [absents]}]}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: one}, spec: {policyName: one, validationActions: [Warn]}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: one, namespace: shop}, spec: {size: 3}}
