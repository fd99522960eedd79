terraform {
  required_providers {
    kubernetes = { source = "registry.terraform.io/hashicorp/kubernetes" }
  }
}

resource "kubernetes_namespace_v1" "shop" {
  metadata { name = "shop" }
}

locals {
  namespace = kubernetes_namespace_v1.shop.id
}

resource "kubernetes_config_map_v1" "settings" {
  metadata {
    name      = "settings"
    namespace = local.namespace
  }
  data = { colour = "blue" }
}

resource "kubernetes_service_account_v1" "robot" {
  metadata {
    name      = "robot"
    namespace = local.namespace
  }
}

resource "kubernetes_secret_v1" "token" {
  metadata {
    name      = "token"
    namespace = local.namespace

    annotations = { "kubernetes.io/service-account.name" = kubernetes_service_account_v1.robot.metadata[0].name }
  }
  type = "kubernetes.io/service-account-token"
}

resource "kubernetes_role_binding_v1" "robot" {
  metadata {
    name      = "robot"
    namespace = local.namespace
  }
  role_ref {
    api_group = "rbac.authorization.k8s.io"
    kind      = "ClusterRole"
    name      = "view"
  }
  subject {
    kind      = "ServiceAccount"
    name      = "robot"
    namespace = local.namespace
  }
}

resource "kubernetes_resource_quota_v1" "all" {
  metadata {
    name      = "all"
    namespace = local.namespace
  }
  spec { hard = { pods = 10 } }
}

resource "kubernetes_deployment_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    replicas = 2
    selector { match_labels = { app = "web" } }
    template {
      metadata { labels = { app = "web" } }
      spec {
        termination_grace_period_seconds = 1
        container {
          name    = "main"
          image   = "busybox:test"
          command = ["httpd", "-f"]
        }
      }
    }
  }
}

resource "kubernetes_stateful_set_v1" "db" {
  metadata {
    name      = "db"
    namespace = local.namespace
  }
  spec {
    service_name = "db"
    selector { match_labels = { app = "db" } }
    template {
      metadata { labels = { app = "db" } }
      spec {
        termination_grace_period_seconds = 1
        container {
          name    = "main"
          image   = "busybox:test"
          command = ["httpd", "-f"]
        }
      }
    }
  }
}

resource "kubernetes_cron_job_v1" "tick" {
  metadata {
    name      = "tick"
    namespace = local.namespace
  }
  spec {
    schedule = "0 3 * * *"
    job_template {
      metadata {}
      spec {
        template {
          metadata {}
          spec {
            container {
              name    = "main"
              image   = "busybox:test"
              command = ["true"]
            }
          }
        }
      }
    }
  }
}

resource "kubernetes_service_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    selector = { app = "web" }
    port { port = 80 }
  }
}

resource "kubernetes_ingress_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    default_backend {
      service {
        name = "web"
        port { number = 80 }
      }
    }
  }
}

# Its type comes from /openapi/v2.
resource "kubernetes_manifest" "service" {
  manifest = {
    apiVersion = "v1"
    kind       = "Service"
    metadata   = { name = "other", namespace = "default" }
    spec       = { selector = { app = "web" }, ports = [{ port = 80 }] }
  }
}
